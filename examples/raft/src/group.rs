//! An in-memory openraft group of one node, into which `main.rs` proposes its batches. This file
//! does not depend on ferry.

use std::{
    collections::{BTreeMap, HashMap},
    fmt, io,
    ops::RangeBounds,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures_util::{Stream, TryStreamExt as _};
use openraft::{
    AnyError, BasicNode, Config, EntryPayload, LogState, Raft, RaftLogReader, RaftNetworkFactory,
    RaftNetworkV2, SnapshotPolicy, StoredMembership,
    alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse},
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine},
};
use serde::{Deserialize, Serialize};
use tower::BoxError;

const NODE: u64 = 1;
/// A delay per append, which simulates syncing the log to disk.
const SYNC_TIME: Duration = Duration::from_millis(2);

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Session {
    pub(crate) client_id: u64,
    pub(crate) state: Vec<u8>,
}

/// The group's command. It takes a list, so that one proposal can carry a batch.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct CreateSessions(pub(crate) Vec<Session>);

impl fmt::Display for CreateSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "create {} sessions", self.0.len())
    }
}

/// The result for one session.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Created {
    pub(crate) client_id: u64,
    pub(crate) is_new: bool,
}

openraft::declare_raft_types!(pub(crate) Types: D = CreateSessions, R = Vec<Created>);

/// Starts the group, and returns once its only node is the leader.
pub(crate) async fn start(log: Log) -> Result<Raft<Types, Sessions>, BoxError> {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let raft = Raft::new(NODE, Arc::new(config), NoPeers, log, Sessions::default()).await?;
    raft.initialize(BTreeMap::from([(NODE, BasicNode::default())]))
        .await?;
    raft.wait(None).current_leader(NODE, "the election").await?;
    Ok(raft)
}

#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Logged>>);

#[derive(Default)]
struct Logged {
    entries: BTreeMap<u64, EntryOf<Types>>,
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
}

impl Log {
    /// Returns all commands in the log, in order.
    pub(crate) fn proposals(&self) -> Vec<CreateSessions> {
        let command = |entry: &EntryOf<Types>| match &entry.payload {
            EntryPayload::Normal(command) => Some(command.clone()),
            _ => None,
        };
        self.lock().entries.values().filter_map(command).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Logged> {
        self.0.lock().expect("no holder panics")
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let log = self.lock();
        Ok(log
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.lock();
        let last = log.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: last.or(log.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        for entry in entries {
            self.lock().entries.insert(entry.log_id.index, entry);
        }
        tokio::time::sleep(SYNC_TIME).await;
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let end = last.map_or(0, |last| last.index + 1);
        self.lock().entries.retain(|index, _| *index < end);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut log = self.lock();
        log.entries.retain(|index, _| *index > last.index);
        log.purged = Some(last);
        Ok(())
    }
}

/// The state machine. It needs no snapshots, because the only node keeps its whole log.
#[derive(Default)]
pub(crate) struct Sessions {
    states: HashMap<u64, Vec<u8>>,
    applied: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
}

impl RaftStateMachine<Types> for Sessions {
    type SnapshotData = ();
    type SnapshotBuilder = NoSnapshots;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            let mut results = Vec::new();
            match entry.payload {
                EntryPayload::Normal(CreateSessions(sessions)) => {
                    for Session { client_id, state } in sessions {
                        let is_new = self.states.insert(client_id, state).is_none();
                        results.push(Created { client_id, is_new });
                    }
                }
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(self.applied, members);
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(results);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> NoSnapshots {
        NoSnapshots
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        Ok(None)
    }
}

pub(crate) struct NoSnapshots;

impl RaftSnapshotBuilder<Types> for NoSnapshots {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A stub network for a group of one node. Every RPC fails.
struct NoPeers;

fn no_peer() -> Unreachable<Types> {
    Unreachable::new(&AnyError::error("this group has one node"))
}

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Err(no_peer().into())
    }

    async fn vote(
        &mut self,
        _: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Err(no_peer().into())
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Err(no_peer().into())
    }
}
