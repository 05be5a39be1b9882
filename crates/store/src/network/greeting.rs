//! The first questions that a node asks another: who it is, and whether it joins a cluster.

use ferry_base::proto::raft::{GreetReply, GreetRequest, JoinRequest};
use tonic::{Code, Request, Status};

use super::{
    peers::{Peers, Traffic},
    transport_error::{is_connect_error, transport_error},
};
use crate::types::LogId;

/// The metadata of a join that holds each group's fence, as JSON. A founder sends an empty list.
const FENCES: &str = "ferry-fences";

/// The remedy for a port that accepts connections, but not the cluster's calls.
#[doc(hidden)]
pub const WHICH_PEER_ADDRESS: &str = "check that this is the node's peer address (peer.address in \
                                      its file), not its client or admin port";

/// Asks the node at an address who it is.
pub(crate) async fn greet(
    peers: &Peers,
    node: Option<u64>,
    address: &str,
) -> Result<GreetReply, Status> {
    let mut client = peers.client(address, Traffic::Control)?;
    let greeting = client.greet(peers.identity().attach(GreetRequest {}, node));
    Ok(in_time(peers, address, greeting).await?.into_inner())
}

/// Offers a node a cluster id, with its groups' `fences`. Returns the id that the node has from
/// now on.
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

/// The fences that came with a join; `None` from a node of protocol 2 or earlier.
pub(crate) fn fences_of(request: &Request<JoinRequest>) -> Result<Option<Vec<LogId>>, Status> {
    let sent = request.metadata().get(FENCES);
    let fences = sent.map(|sent| serde_json::from_slice(sent.as_bytes()));
    let malformed = |error| Status::invalid_argument(format!("metadata {FENCES}: {error}"));
    fences.transpose().map_err(malformed)
}

/// Waits for an answer, for as long as `peers` allows. An error names the address it is about.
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
                // The connection was closed. `ferry cluster` would take this code for its own timeout.
                Code::Cancelled => Status::unavailable(what),
                code => Status::new(code, what),
            }
        }),
        Err(_) => Err(Status::unavailable(format!(
            "{address} did not answer node {own} within {timeout:?}"
        ))),
    }
}
