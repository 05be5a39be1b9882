//! Parses the address of a node from a flag, and chooses the default node for `ferry cluster`.

use tokio::net::TcpStream;

use super::CONNECT;

/// A node's default peer address.
const DEFAULT_NODE: &str = "127.0.0.1:1328";
/// The peer addresses of the example cluster. The first takes precedence over `DEFAULT_NODE`, so
/// that changes meant for the example cluster never reach a default node on the same machine.
const EXAMPLE_NODES: [&str; 3] = ["127.0.0.1:1331", "127.0.0.1:1332", "127.0.0.1:1333"];

/// Parses `HOST:PORT`, with or without `http://`. The host is not resolved or normalized, since the
/// node's certificate must match it.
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

/// Returns the node to call when `--node` is absent. The example cluster's second and third nodes
/// are candidates only if `is_overview`, that is for `status` without `--ready`. That command
/// changes nothing, and its output names the cluster.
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

/// Returns whether something listens at the loopback `address`. A timeout counts as listening: on
/// the loopback, it means that the backlog is full.
async fn is_open(address: &str) -> bool {
    let connected = tokio::time::timeout(CONNECT, TcpStream::connect(address)).await;
    !matches!(connected, Ok(Err(_)))
}
