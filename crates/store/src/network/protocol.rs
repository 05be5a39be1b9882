//! The version of the protocol between nodes. A cluster adds only nodes that know its version.
//!
//! A node stops if it has to apply a command that it does not know. So if a new version adds a
//! command, no node may propose it until all members report that version.

use ferry_base::proto::raft::GreetRequest;
use tonic::{Response, metadata::MetadataValue};

use super::peers::{Peers, Traffic};

/// The protocol version of this node.
pub(crate) const VERSION: u32 = 3;

/// The metadata key under which a node reports its version in its reply to `Greet`.
const KEY: &str = "ferry-protocol";

/// Adds this node's version to its reply to `Greet`.
pub(crate) fn announce<T>(mut greeting: Response<T>) -> Response<T> {
    let version = MetadataValue::from(VERSION);
    greeting.metadata_mut().insert(KEY, version);
    greeting
}

/// Asks the node at `address` for its protocol version. Returns `None` if the call fails or times
/// out, or the node reports none.
pub(crate) async fn version_at(peers: &Peers, node: u64, address: &str) -> Option<u32> {
    let mut client = peers.client(address, Traffic::Control).ok()?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, Some(node)));
    let answer = tokio::time::timeout(peers.request_timeout(), greeting).await;
    let answer = answer.ok()?.ok()?;
    answer.metadata().get(KEY)?.to_str().ok()?.parse().ok()
}
