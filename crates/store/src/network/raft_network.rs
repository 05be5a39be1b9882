//! Implements openraft's network traits over gRPC. Each [`PeerNetwork`] carries one group's calls
//! to one peer.
//!
//! Appends are pipelined on a gRPC stream: the next one is sent while the peer still syncs the
//! previous one, as in the leader's own log. A stream ends at its first error, and openraft then
//! opens a new one.

use std::future::Future;

use ferry_base::proto::raft::{SnapshotPiece, raft_client::RaftClient, snapshot_piece::Piece};
use futures_util::{Stream, StreamExt, TryFutureExt as _, stream};
use openraft::{
    AnyError, BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    base::{BoxFuture, BoxStream},
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tonic::{Code, Response, Status, transport::Channel};

use super::{
    lag_limit::LagLimit,
    lost_entries::LostEntries,
    peers::{Peers, Traffic},
    revocable::revocable,
    snapshot_sender::{FailedSnapshots, pieces},
    wire,
};
use crate::{
    snapshot::SnapshotFile,
    types::{Types, Vote},
};

/// Creates a group's [`PeerNetwork`]s. openraft asks for separate ones for appends and for
/// heartbeats.
pub(crate) struct NetworkFactory {
    peers: Peers,
    group: u32,
    lag_limit: LagLimit,
    failed_snapshots: FailedSnapshots,
}

impl NetworkFactory {
    pub(crate) fn new(peers: Peers, group: u32, lag_limit: LagLimit) -> Self {
        Self {
            peers,
            group,
            lag_limit,
            failed_snapshots: FailedSnapshots::default(),
        }
    }

    fn network(&self, target: u64, node: &BasicNode, streams: Traffic) -> PeerNetwork {
        PeerNetwork {
            peers: self.peers.clone(),
            group: self.group,
            target,
            address: node.addr.clone(),
            streams,
            lag_limit: self.lag_limit.clone(),
            lost_entries: LostEntries::default(),
            failed_snapshots: self.failed_snapshots.clone(),
        }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.network(target, node, Traffic::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerNetwork {
        self.network(target, node, Traffic::Control)
    }
}

/// Carries one group's Raft calls to one peer.
pub(crate) struct PeerNetwork {
    peers: Peers,
    group: u32,
    target: u64,
    address: String,
    /// The connection that `stream_append` uses: `Append` for replication, or `Control` for
    /// heartbeats. A heartbeat is a stream of one empty append.
    streams: Traffic,
    lag_limit: LagLimit,
    lost_entries: LostEntries,
    failed_snapshots: FailedSnapshots,
}

impl PeerNetwork {
    fn client(&self, traffic: Traffic) -> Result<RaftClient<Channel>, RPCError<Types>> {
        let client = self.peers.client(&self.address, traffic);
        client.map_err(|status| self.fault(&status))
    }

    fn attach<T>(&self, message: T) -> tonic::Request<T> {
        self.peers.identity().attach(message, Some(self.target))
    }

    /// Converts a failed call's `status` into openraft's error, and reports a rejection to `Peers`.
    /// openraft backs off after one `Unreachable` error, but only after repeated `Network` errors.
    fn fault(&self, status: &Status) -> RPCError<Types> {
        self.peers.on_refused(&self.address, status);
        match status.code() {
            Code::Unavailable | Code::FailedPrecondition | Code::InvalidArgument => {
                RPCError::Unreachable(self.unreachable(status))
            }
            _ => RPCError::Network(NetworkError::new(&AnyError::error(status.to_string()))),
        }
    }

    fn unreachable(&self, status: &Status) -> Unreachable<Types> {
        Unreachable::from_string(format!(
            "node {} at {}: {status}",
            self.target, self.address
        ))
    }

    /// Makes the unary call `asked` on the control connection, with the timeout from `option`.
    async fn ask<T, F>(
        &self,
        option: &RPCOption,
        asked: impl FnOnce(RaftClient<Channel>) -> F,
    ) -> Result<T, RPCError<Types>>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let client = self.client(Traffic::Control)?;
        match tokio::time::timeout(option.soft_ttl(), asked(client)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(self.fault(&status)),
            Err(_) => Err(RPCError::Network(NetworkError::new(&AnyError::error(
                format!("no answer within {:?}", option.soft_ttl()),
            )))),
        }
    }
}

impl RaftNetworkV2<Types> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        // openraft calls this only from the default `stream_append`, which is overridden below.
        let never = Unreachable::from_string("appends must use a stream");
        Err(RPCError::Unreachable(never))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let network = &*self;
        Box::pin(async move {
            let group = network.group;
            // Wait for the first append before calling the peer. openraft implements its backoff by
            // delaying `input`, so a peer that rejects calls would otherwise be called again at
            // once.
            let Some(first) = input.next().await else {
                let none: BoxStream<'s, _> = Box::pin(stream::empty());
                return Ok(none);
            };
            let matching = first.prev_log_id;
            let mut client = network.client(network.streams)?;
            // `input` holds a lock of openraft's core until it is dropped. Make it revocable, so
            // that it ends with the stream of replies even if the connection is stuck.
            let (input, guard) = revocable(input);
            let appends = stream::iter([first])
                .chain(input)
                .map(move |request| wire::append(group, request));
            let call = network.attach(appends);
            let called = async move { client.append_stream(call).await.map(Response::into_inner) };
            let mut guard = Some(guard);
            let answers = called.try_flatten_stream().map(move |reply| {
                let read = reply.and_then(wire::read_streamed);
                if !matches!(read, Ok(Ok(_))) {
                    // This is the last reply, so revoke the input first. On seeing the reply,
                    // openraft may purge log entries that the input could still read.
                    drop(guard.take());
                }
                read.map_err(|status| network.fault(&status))
            });
            let answers: BoxStream<'s, _> = match network.streams {
                Traffic::Append => Box::pin(network.lag_limit.clone().bound(matching, answers)),
                // Heartbeats have no lag limit: a lagging peer must still hear from its leader.
                Traffic::Control | Traffic::Snapshot => Box::pin(answers.inspect(move |answer| {
                    network.lost_entries.check(group, network.target, answer)
                })),
            };
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = self.attach(wire::vote_request(self.group, &request));
        let asked = |mut client: RaftClient<Channel>| async move { client.vote(message).await };
        let reply = self.ask(&option, asked).await?;
        wire::read_vote_reply(reply).map_err(|status| self.fault(&status))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = self.attach(wire::vote_request(self.group, &request));
        let asked = |mut client: RaftClient<Channel>| async move { client.pre_vote(message).await };
        let reply = self.ask(&option, asked).await?;
        wire::read_vote_reply(reply).map_err(|status| self.fault(&status))
    }

    /// Sends a snapshot, without a timeout. A large state takes long to send and to install, and
    /// the connection's keep-alive detects a dead peer.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreachable = |status: Status| {
            self.peers.on_refused(&self.address, &status);
            StreamingError::Unreachable(self.unreachable(&status))
        };
        let mut client = self
            .peers
            .client(&self.address, Traffic::Snapshot)
            .map_err(unreachable)?;
        let head = wire::snapshot_head(self.group, &vote, &snapshot.meta);
        let head = SnapshotPiece {
            piece: Some(Piece::Head(head)),
        };
        let file = snapshot.snapshot;
        let store = file.store();
        let pieces = pieces(move |bytes: &mut [u8], offset| file.read_at(bytes, offset));
        let pieces = stream::iter([head]).chain(pieces);
        let sent = async {
            let sent = client.snapshot(self.attach(pieces)).await;
            if let Err(status) = &sent {
                let (group, node) = (self.group, self.target);
                self.failed_snapshots
                    .on_failure(group, node, status, store)
                    .await;
            }
            sent
        };
        let reply = tokio::select! {
            reply = sent => reply.map_err(unreachable)?,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let vote = wire::read_vote(reply.into_inner().vote).map_err(unreachable)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = self.attach(wire::transfer(self.group, &request));
        let asked =
            |mut client: RaftClient<Channel>| async move { client.transfer_leader(message).await };
        let reply = self.ask(&option, asked).await?;
        match reply.refused.is_empty() {
            true => Ok(Ok(())),
            false => Err(RPCError::Network(NetworkError::new(&AnyError::error(
                reply.refused,
            )))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        time::Duration,
    };

    use ferry_base::store_settings::Timing;
    use openraft::{Config, raft::AppendEntriesRequest};
    use tokio::net::TcpListener;

    use super::{super::peer_identity::PeerIdentity, *};
    use crate::state::StateStore;

    /// How long openraft waits before it tries a failed peer again.
    const BACKOFF: Duration = Duration::from_millis(5);

    fn factory() -> NetworkFactory {
        let home = tempfile::tempdir().unwrap();
        let identity = Arc::new(PeerIdentity::open(home.path(), "ferry", 1).unwrap());
        let own = ([127, 0, 0, 1], 0).into();
        let peers = Peers::new(identity, None, Timing::default(), own).unwrap();
        let store = StateStore::open(home.path()).unwrap();
        NetworkFactory::new(peers, 0, LagLimit::new(&store, &Config::default()))
    }

    fn empty_append() -> AppendEntriesRequest<Types> {
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    #[tokio::test]
    async fn heartbeats_have_a_connection_that_no_append_is_on() {
        // The peer accepts every connection, but never replies.
        let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = BasicNode::new(peer.local_addr().unwrap());
        let mut factory = factory();
        let appends = factory.new_client(2, &node).await;
        let heartbeats = factory.new_heartbeat_client(2, &node).await;
        let mut held = Vec::new();
        for mut network in [appends, heartbeats] {
            let input = Box::pin(stream::once(async { empty_append() }));
            let option = RPCOption::new(Duration::from_secs(1));
            tokio::spawn(async move {
                let mut answers = network.stream_append(input, option).await.unwrap();
                answers.next().await.is_some()
            });
            let called = tokio::time::timeout(Duration::from_secs(20), peer.accept()).await;
            held.push(called.expect("a connection for each").unwrap());
        }
    }

    #[tokio::test]
    async fn a_peer_that_hangs_up_is_called_once_for_each_wait_of_openrafts() {
        let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = peer.local_addr().unwrap().to_string();
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        tokio::spawn(async move {
            while let Ok((called, _)) = peer.accept().await {
                counted.fetch_add(1, Ordering::SeqCst);
                drop(called);
            }
        });
        let mut network = factory().new_client(2, &BasicNode::new(&address)).await;

        // As in openraft's `StreamState::next_request`, the backoff delays the input stream.
        let waits = Arc::new(AtomicUsize::new(0));
        for _ in 0..20 {
            let (waits, calls) = (Arc::clone(&waits), Arc::clone(&calls));
            let before = calls.load(Ordering::SeqCst);
            let input = stream::once(async move {
                tokio::time::sleep(BACKOFF).await;
                assert_eq!(
                    calls.load(Ordering::SeqCst),
                    before,
                    "called before the wait"
                );
                waits.fetch_add(1, Ordering::SeqCst);
                empty_append()
            });
            let option = RPCOption::new(Duration::from_secs(1));
            let mut answers = network
                .stream_append(Box::pin(input), option)
                .await
                .unwrap();
            let answer = answers.next().await.unwrap();
            assert!(answer.is_err(), "nobody answers there");
        }
        assert_eq!(waits.load(Ordering::SeqCst), 20);
        let calls = calls.load(Ordering::SeqCst);
        assert!(calls <= 20, "{calls} calls for 20 waits");
    }
}
