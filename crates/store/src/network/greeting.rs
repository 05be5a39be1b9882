//! The first questions that a node asks another: who it is, and whether it joins a cluster.

use ferry_base::proto::raft::{GreetReply, GreetRequest, JoinRequest};
use tonic::Status;

use super::{
    peers::{Peers, Traffic},
    transport_error::transport_error,
};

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

/// Offers a node a cluster id. Returns the id that the node has from now on.
pub(crate) async fn join(
    peers: &Peers,
    node: Option<u64>,
    address: &str,
    id: &str,
) -> Result<String, Status> {
    let mut client = peers.client(address, Traffic::Control)?;
    let request = JoinRequest {
        cluster_id: id.to_owned(),
    };
    let joining = client.join(peers.identity().attach(request, node));
    let joined = in_time(peers, address, joining).await?;
    Ok(joined.into_inner().cluster_id)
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
            let what = match transport_error(&status, &format!(" from node {own}")) {
                Some(why) => format!("{address} {why}"),
                None => format!("{address}: {}", status.message()),
            };
            Status::new(status.code(), what)
        }),
        Err(_) => Err(Status::unavailable(format!(
            "{address} did not answer node {own} within {timeout:?}"
        ))),
    }
}
