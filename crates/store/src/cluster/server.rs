//! The Raft service, which answers the other nodes of the cluster. `member.rs` serves it behind
//! `identity_check.rs`, so the caller's identity is already checked.
//!
//! Most calls are passed to the group's Raft core, whose answer is returned. Before that, the
//! group's fence (`leadership/fence.rs`) and its divergence check (`leadership/divergence.rs`) may
//! refuse the call.

use std::{
    future::Future,
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use ferry_base::proto::raft::{
    AppendReply, AppendRequest, ChangeReply, ChangeRequest, GreetReply, GreetRequest, JoinReply,
    JoinRequest, ProposeReply, ProposeRequest, ReadIndexReply, ReadIndexRequest, SnapshotPiece,
    SnapshotReply, TransferLeaderReply, TransferLeaderRequest, VoteReply, VoteRequest,
    propose_reply::Outcome, raft_server, snapshot_piece::Piece,
};
use futures_util::{Stream, StreamExt};
use openraft::{Raft, Snapshot, async_runtime::watch::WatchReceiver as _, raft};
use rustix::io::Errno;
use tokio::{
    fs,
    io::AsyncWriteExt as _,
    sync::{Mutex, watch},
};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    group::{Group, Groups},
    leadership::{FenceAt, removal, was_removed},
    network::{PeerIdentity, fences_of, protocol, wire},
    snapshot::SnapshotFile,
    state_machine::{self, StateMachine},
    types::{LogId, ProposeError, Types, stopped},
};

type Answers = Pin<Box<dyn Stream<Item = Result<AppendReply, Status>> + Send>>;

/// Answers the other nodes of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct RaftServer {
    identity: Arc<PeerIdentity>,
    groups: Groups,
    /// The folder for snapshots that are being received.
    incoming: PathBuf,
    snapshots: Arc<AtomicU64>,
    ending: Arc<watch::Sender<bool>>,
    /// Why a snapshot could not be stored. Empty unless that has happened.
    fault: Arc<watch::Sender<String>>,
    /// Held while the node joins a cluster.
    joining: Arc<Mutex<()>>,
}

impl RaftServer {
    pub(crate) fn new(identity: Arc<PeerIdentity>, groups: Groups, incoming: &Path) -> Self {
        Self {
            identity,
            groups,
            incoming: incoming.to_owned(),
            snapshots: Arc::default(),
            ending: Arc::default(),
            fault: Arc::default(),
            joining: Arc::default(),
        }
    }

    /// Ends the append streams, which would otherwise stay open for ever. The listener can then
    /// finish its other calls and close its connections.
    pub(crate) fn end_streams(&self) {
        self.ending.send_replace(true);
    }

    /// Resolves when [`Self::end_streams`] is called.
    pub(crate) fn streams_ended(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let mut ending = self.ending.subscribe();
        async move {
            ending.wait_for(|ending| *ending).await.ok();
        }
    }

    /// Resolves, with the reason, when this node's disk cannot store a snapshot. The node cannot
    /// catch up without that snapshot, so the leader would resend it for ever.
    pub(crate) async fn storage_failed(&self) -> String {
        let mut fault = self.fault.subscribe();
        let told = fault.wait_for(|fault| !fault.is_empty()).await;
        told.map(|fault| fault.clone()).unwrap_or_default()
    }

    /// Returns the status for a snapshot that could not be stored. Unless `error` is transient,
    /// also wakes [`Self::storage_failed`].
    fn storage_fault(&self, incoming: &Incoming, error: &io::Error) -> Status {
        let path = incoming.0.display();
        let fault = format!("the snapshot that it needs cannot be stored in {path}: {error}");
        if is_transient(error) {
            return Status::unavailable(fault);
        }
        self.fault.send_replace(fault.clone());
        Status::internal(fault)
    }

    fn group(&self, number: u32) -> Result<&Group, Status> {
        self.groups.all().get(number as usize).ok_or_else(|| {
            let count = self.groups.count();
            Status::failed_precondition(format!(
                "group {number}: this node has groups 0 to {}; configure the same number of \
                 groups on all nodes",
                count.get() - 1
            ))
        })
    }

    /// Decodes a request for a vote or a pre-vote, and returns it with its group's Raft handle.
    /// Fails if the fence refuses the candidate, or if the candidate was removed.
    fn ballot(
        &self,
        request: VoteRequest,
    ) -> Result<(&Raft<Types, StateMachine>, raft::VoteRequest<Types>), Status> {
        let group = self.group(request.group)?;
        let own = group.raft().metrics().borrow_watched().vote;
        let request = wire::read_vote_request(request, own)?;
        let (node, last) = (request.vote.leader_id.node_id, request.last_log_id);
        group.fence().admit_candidate(&request.vote, last)?;
        // A removed candidate would lose anyway, but this error is how it learns of its removal.
        if was_removed(&group.raft().metrics().borrow_watched(), node, last) {
            return Err(removal(node));
        }
        Ok((group.raft(), request))
    }

    /// Sets each group's fence when this node joins a cluster. `fences` is empty if the caller is
    /// the founder.
    async fn set_fences(&self, fences: &[LogId]) -> Result<(), Status> {
        let is_blank = self.identity.id().is_none();
        for (number, group) in self.groups.all().iter().enumerate() {
            let sent = fences.get(number);
            if sent.is_some_and(|fence| group.leads_without(fence)) {
                return Err(Status::failed_precondition(format!(
                    "node {} leads Raft group {number} apart from this cluster, as after an old \
                     copy of its data directory was put back; start it with an empty one",
                    self.identity.node()
                )));
            }
            let shifted = group.fence().shift(|at| match (sent, is_blank) {
                (Some(fence), true) => FenceAt::Entry(*fence),
                (Some(fence), false) => at.max(FenceAt::Entry(*fence)),
                (None, false) => at,
                (None, true) => FenceAt::Nowhere,
            });
            shifted.await?;
        }
        Ok(())
    }

    /// Writes the pieces of a snapshot to a file, which is removed when the returned handle is
    /// dropped.
    async fn receive(&self, pieces: &mut Streaming<SnapshotPiece>) -> Result<Incoming, Status> {
        let number = self.snapshots.fetch_add(1, Ordering::Relaxed);
        let incoming = Incoming(self.incoming.join(format!("incoming-{number}.new")));
        let failed = |error: io::Error| self.storage_fault(&incoming, &error);
        let mut file = fs::File::create(&incoming.0).await.map_err(failed)?;
        while let Some(piece) = pieces.message().await? {
            match piece.piece {
                Some(Piece::Bytes(bytes)) => file.write_all(&bytes).await.map_err(failed)?,
                Some(Piece::Fault(fault)) => {
                    let told = format!("the snapshot cannot be received: its sender: {fault}");
                    return Err(Status::data_loss(told));
                }
                Some(Piece::Head(_)) | None => {}
            }
        }
        file.flush().await.map_err(failed)?;
        Ok(incoming)
    }
}

/// Returns whether `error` is a temporary shortage of file descriptors or memory, rather than a
/// failure of the disk.
fn is_transient(error: &io::Error) -> bool {
    let too_many = [Errno::MFILE, Errno::NFILE].map(|errno| Some(errno.raw_os_error()));
    too_many.contains(&error.raw_os_error()) || error.kind() == io::ErrorKind::OutOfMemory
}

/// A file that is removed when this is dropped.
struct Incoming(PathBuf);

impl Drop for Incoming {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).ok();
    }
}

#[tonic::async_trait]
impl raft_server::Raft for RaftServer {
    type AppendStreamStream = Answers;

    async fn greet(&self, _: Request<GreetRequest>) -> Result<Response<GreetReply>, Status> {
        let mut founded = Vec::new();
        for group in self.groups.all() {
            founded.push(group.raft().is_initialized().await.map_err(stopped)?);
        }
        Ok(protocol::announce(self.groups.with_pipeline(GreetReply {
            founded,
            node: self.identity.node(),
            cluster_id: self.identity.id().unwrap_or_default(),
            groups: self.groups.count().get(),
        })))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let fences = fences_of(&request)?;
        let JoinRequest { cluster_id } = request.into_inner();
        let _joining = self.joining.lock().await;
        // Store the fences first. The node takes part in Raft as soon as it has the cluster's id.
        if self.identity.id().is_none_or(|own| own == cluster_id) {
            self.set_fences(&fences).await?;
        }
        let identity = Arc::clone(&self.identity);
        let cluster_id = state_machine::blocking(move || identity.adopt(&cluster_id))
            .await
            .map_err(|error| {
                Status::internal(format!("the cluster id cannot be written: {error}"))
            })?;
        Ok(Response::new(JoinReply { cluster_id }))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteReply>, Status> {
        let (raft, request) = self.ballot(request.into_inner())?;
        let reply = raft.vote(request).await;
        Ok(Response::new(wire::vote_reply(&reply.map_err(stopped)?)))
    }

    async fn pre_vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteReply>, Status> {
        let is_led = self.group(request.get_ref().group)?.upholds_waived_lease();
        let (raft, request) = self.ballot(request.into_inner())?;
        let mut reply = raft.pre_vote(request).await.map_err(stopped)?;
        reply.vote_granted &= !is_led;
        Ok(Response::new(wire::vote_reply(&reply)))
    }

    async fn append_stream(
        &self,
        request: Request<Streaming<AppendRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let mut appends = request.into_inner();
        let Some(first) = appends.message().await? else {
            return Ok(Response::new(Box::pin(futures_util::stream::empty())));
        };
        let group = self.group(first.group)?;
        let (raft, fence) = (group.raft().clone(), group.fence());
        let first = wire::read_append(first)?;
        // All appends of a stream come from one leader, so the fence checks only the first.
        fence.admit_leader(&first.vote, first.leader_commit).await?;
        let divergence = group.divergence().clone();
        divergence.admit_append(&first)?;
        // An append that is malformed or refused ends the stream. The leader then opens a new one.
        let rest = appends.scan((), move |_, next| {
            let read = next.and_then(wire::read_append);
            let read = read.and_then(|append| divergence.admit_append(&append).map(|()| append));
            let read =
                read.inspect_err(|status| tracing::debug!("an append stream ended: {status}"));
            std::future::ready(read.ok())
        });
        let appends = futures_util::stream::iter([first]).chain(rest);
        let answers = raft
            .stream_append(appends)
            .map(|answer| answer.map(wire::streamed).map_err(stopped))
            .take_until(self.streams_ended());
        Ok(Response::new(Box::pin(answers)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotPiece>>,
    ) -> Result<Response<SnapshotReply>, Status> {
        let mut pieces = request.into_inner();
        let head = match pieces.message().await?.and_then(|first| first.piece) {
            Some(Piece::Head(head)) => head,
            _ => {
                return Err(Status::invalid_argument(
                    "a snapshot must begin with its header",
                ));
            }
        };
        let group = head.group;
        let receiver = self.group(group)?;
        let (raft, fence) = (receiver.raft(), receiver.fence());
        let (vote, meta) = wire::read_snapshot_head(head)?;
        fence.admit_leader(&vote, None).await?;
        let named = meta
            .last_log_id
            .into_iter()
            .chain(*meta.last_membership.log_id());
        receiver.divergence().admit(&vote, named)?;
        let incoming = self.receive(&mut pieces).await?;
        let path = incoming.0.clone();
        let opened = state_machine::blocking(move || SnapshotFile::open_received(&path)).await;
        let snapshot = match opened {
            Ok((found, file)) if found == meta => file,
            Ok(_) => {
                return Err(Status::invalid_argument(
                    "the snapshot does not match its header",
                ));
            }
            // DATA_LOSS makes the sender check its own copy of the snapshot.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(Status::data_loss(format!("group {group}: {error}")));
            }
            Err(error) => return Err(self.storage_fault(&incoming, &error)),
        };
        let installed = raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
        let reply = installed.await.map_err(stopped)?;
        Ok(Response::new(SnapshotReply {
            vote: Some(wire::vote(&reply.vote)),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderReply>, Status> {
        let request = request.into_inner();
        let group = self.group(request.group)?;
        // Check the fence here, since openraft starts this election even if elections are disabled.
        if !group.fence().is_passed() {
            let refused = "it has not caught up since it was added".to_owned();
            return Ok(Response::new(TransferLeaderReply { refused }));
        }
        let request = wire::read_transfer(request)?;
        let answer = group
            .raft()
            .handle_transfer_leader(request)
            .await
            .map_err(stopped)?;
        let refused = answer.err().map(|error| error.to_string());
        Ok(Response::new(TransferLeaderReply {
            refused: refused.unwrap_or_default(),
        }))
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeReply>, Status> {
        let request = request.into_inner();
        let group = self.group(request.group)?;
        let command = wire::read_command(request.command);
        let outcome = match group.propose_for_peer(&command, request.entries).await {
            Ok(applied) => Outcome::Applied(Bytes::from(
                serde_json::to_vec(&applied)
                    .map_err(|error| Status::internal(error.to_string()))?,
            )),
            Err(ProposeError::Refused(why)) => Outcome::Refused(why.into_owned()),
            Err(ProposeError::Unknown(why)) => Outcome::Unknown(why.into_owned()),
        };
        Ok(Response::new(ProposeReply {
            outcome: Some(outcome),
        }))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexReply>, Status> {
        let caller = PeerIdentity::caller(&request);
        let request = request.into_inner();
        let group = self.group(request.group)?;
        let at = group.read_index().await;
        let at = at.map_err(|error| Status::unavailable(error.to_string()))?;
        // A removed caller would wait for a log entry that it will never be sent. Check this after
        // the read index, since only a confirmed leader can be sure of the removal.
        if let Some(node) = caller
            && !group.has_member(node)
        {
            return Err(removal(node));
        }
        Ok(Response::new(ReadIndexReply {
            at: Some(wire::log_id(&at)),
        }))
    }

    async fn change(
        &self,
        request: Request<ChangeRequest>,
    ) -> Result<Response<ChangeReply>, Status> {
        let request = request.into_inner();
        let group = self.group(request.group)?;
        let change = request
            .change
            .ok_or_else(|| Status::invalid_argument("the membership change is empty"))?;
        group.change_here(change).await?;
        Ok(Response::new(ChangeReply {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_ends_for_a_full_disk_and_not_for_too_many_open_files() {
        let of = |errno: Errno| is_transient(&errno.into());
        assert!(of(Errno::MFILE) && of(Errno::NFILE) && !of(Errno::NOSPC));
    }
}
