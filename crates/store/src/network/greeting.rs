//! The client side of the first calls that a node makes to a peer. `Greet` asks for the peer's
//! identity, and `Join` gives it the cluster's id. `cluster` uses them to found a cluster and to
//! add a node.

use ferry_base::proto::raft::{GreetReply, GreetRequest, JoinRequest};
use tonic::{Code, Request, Status};

use super::{
    peers::{Peers, Traffic},
    transport_error::{is_connect_error, transport_error},
};
use crate::types::LogId;

/// The metadata key under which a `Join` call carries each group's fence, as a JSON list. A founder
/// sends an empty list. `leadership/fence.rs` explains fences.
const FENCES: &str = "ferry-fences";

/// The advice to give if a port accepts connections, but does not serve the cluster's calls.
pub const WHICH_PEER_ADDRESS: &str = "check that this is the node's peer address (peer.address in \
                                      its file), not its client or admin port";

/// Asks the node at `address` for its identity. If `node` is given, a peer with another node id
/// rejects the call.
pub(crate) async fn greet(
    peers: &Peers,
    node: Option<u64>,
    address: &str,
) -> Result<GreetReply, Status> {
    let mut client = peers.client(address, Traffic::Control)?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, node));
    Ok(in_time(peers, address, greeting).await?.into_inner())
}

/// Offers the cluster id `id` to the node at `address`, together with a fence for each group.
/// Returns the node's cluster id afterwards, which differs from `id` if it already belongs to
/// another cluster.
pub(crate) async fn join(
    peers: &Peers,
    node: Option<u64>,
    address: &str,
    id: &str,
    fences: &[LogId],
) -> Result<String, Status> {
    let mut client = peers.client(address, Traffic::Control)?;
    let request = JoinRequest {
        cluster_id: id.to_owned(),
    };
    let mut request = peers.identity().attach(request, node);
    let fences = serde_json::to_string(fences).expect("log ids are numbers");
    let fences = fences.parse().expect("their JSON is ASCII");
    request.metadata_mut().insert(FENCES, fences);
    let joined = in_time(peers, address, client.join(request)).await?;
    Ok(joined.into_inner().cluster_id)
}

/// Returns the fences in a `Join` request.
pub(crate) fn fences_of(request: &Request<JoinRequest>) -> Result<Vec<LogId>, Status> {
    let sent = request.metadata().get(FENCES).ok_or_else(|| {
        Status::failed_precondition(format!(
            "the call lacks the metadata {FENCES}; upgrade the cluster before you add a node"
        ))
    })?;
    serde_json::from_slice(sent.as_bytes())
        .map_err(|error| Status::invalid_argument(format!("metadata {FENCES}: {error}")))
}

/// Awaits the call `asked` for at most the request timeout of `peers`. Rewrites any error so that
/// it names `address`.
async fn in_time<T>(
    peers: &Peers,
    address: &str,
    asked: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let timeout = peers.request_timeout();
    let own = peers.identity().node();
    match tokio::time::timeout(timeout, asked).await {
        Ok(answered) => answered.map_err(|status| {
            if status.code() == Code::Unimplemented {
                let what = format!("{address} serves no cluster calls; {WHICH_PEER_ADDRESS}");
                return Status::failed_precondition(what);
            }
            let what = match transport_error(&status, &format!(" from node {own}")) {
                Some(why) if is_connect_error(&status) => format!("{address} {why}"),
                Some(why) => format!("{address} {why}; {WHICH_PEER_ADDRESS}"),
                None => format!("{address}: {}", status.message()),
            };
            match status.code() {
                // CANCELLED means here that the connection was closed. Change the code, since
                // `ferry cluster` would mistake it for its own timeout.
                Code::Cancelled => Status::unavailable(what),
                code => Status::new(code, what),
            }
        }),
        Err(_) => Err(Status::unavailable(format!(
            "{address} did not answer node {own} within {timeout:?}"
        ))),
    }
}
