//! The address of a node, as a flag gives it or by default.

use tokio::net::TcpStream;

use super::CONNECT;

/// A node's default peer address.
const DEFAULT_NODE: &str = "127.0.0.1:1328";
/// The peer addresses of the example cluster. The first takes precedence, so that a default
/// node on the same machine never gets the changes that a script means for this one.
const EXAMPLE_NODES: [&str; 3] = ["127.0.0.1:1331", "127.0.0.1:1332", "127.0.0.1:1333"];

/// Parses an address to call. The host stays as it is written, since a certificate must match it.
pub(in crate::cli) fn host_and_port(text: &str) -> Result<String, &'static str> {
    let bare = text
        .strip_prefix("http://")
        .unwrap_or(text)
        .trim_end_matches('/');
    if bare.contains("://") {
        return Err("must be HOST:PORT or http://HOST:PORT");
    }
    Ok(bare.to_owned())
}

/// The node to ask without `--node`. Only an overview, which changes nothing and names its
/// cluster, may come from the example's other nodes.
pub(super) async fn default_node(is_overview: bool) -> &'static str {
    let [first, second, third] = EXAMPLE_NODES;
    let mut candidates = vec![first];
    if is_overview {
        candidates.extend([DEFAULT_NODE, second, third]);
    }
    for address in candidates {
        if is_open(address).await {
            return address;
        }
    }
    DEFAULT_NODE
}

/// Whether something listens at a loopback address. A timeout there means a full backlog.
async fn is_open(address: &str) -> bool {
    let connected = tokio::time::timeout(CONNECT, TcpStream::connect(address)).await;
    !matches!(connected, Ok(Err(_)))
}
