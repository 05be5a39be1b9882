//! One Raft group: starts it, proposes writes, serves reads and shuts it down. [`Groups`] holds all
//! groups of a node.
//!
//! The public interface uses only ferry's own types, and hides openraft. A group's *Raft core*, or
//! just *core*, is the openraft task that runs the protocol.

pub mod backup;
mod directory;
mod groups;
mod header;
mod held_writes;
mod membership;
mod proposals;
mod read_consistency;
mod reclaim;
mod runtime;
mod settings;
mod write_ids;

use std::{
    collections::{BTreeMap, HashSet},
    fmt,
    future::Future,
    io,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use ferry_base::command::{Command, CommandError};
use ferry_layers::internal::lock;
use futures_util::future::{Either, ready};
use openraft::{
    BasicNode, Raft, ServerState,
    async_runtime::watch::WatchReceiver as _,
    errors::{InitializeError, RaftError},
};
use tokio::{sync::oneshot, task::JoinHandle};
use tonic::Status;

use self::{
    directory::group_home,
    groups::SharedStorage,
    proposals::{Proposal, Proposals, wait_for},
    reclaim::Reclaimer,
    runtime::GroupRuntime,
};
pub use crate::types::ProposeError;
use crate::{
    leadership::{
        Divergence, Fence, FenceAt, LeaderRoute, LeaderWatch, NO_LEADER, ReadError, leader_loss,
    },
    log::LogStore,
    metrics::RaftMetrics,
    network::{LagLimit, NetworkFactory, Peers},
    state::{Sessions, StateStore, View},
    state_machine::{self, StateMachine},
    timing,
    types::{Answer, Types},
};
pub use directory::{DirectoryError, DirectoryFault, Identity};
pub use groups::Groups;
pub use read_consistency::ReadConsistency;
pub use settings::{GroupSettings, OpenError};

/// How long a shutdown waits for committed log entries to be applied.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a standalone node may take to become the leader of its group. That takes only one
/// election, but the machine may be paused meanwhile.
const LEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// An open Raft group. Clones are handles to the same group.
#[derive(Clone)]
pub struct Group(Arc<Shared>);

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("node", &self.0.identity.node)
            .finish_non_exhaustive()
    }
}

struct Shared {
    raft: Raft<Types, StateMachine>,
    identity: Identity,
    proposals: Proposals,
    /// Forwards requests to the leader. `None` on a standalone node.
    route: Option<LeaderRoute>,
    fence: Fence,
    divergence: Divergence,
    /// Held while this node, as the leader, changes the members.
    changing: tokio::sync::Mutex<()>,
    /// The write sessions that this node has admitted although their ids were far ahead of its
    /// clock. See `write_ids.rs`.
    future_sessions: Mutex<HashSet<u128>>,
    state: Arc<StateStore>,
    storage: Arc<SharedStorage>,
    closing: Mutex<Option<Closing>>,
}

/// The resources that [`Group::shutdown`] consumes.
struct Closing {
    machine_gone: oneshot::Receiver<()>,
    reclaiming: JoinHandle<()>,
    rt: GroupRuntime,
}

impl Group {
    /// Opens one of a node's groups. On a standalone node, returns once the node leads the group
    /// and has applied all that its log held.
    pub(super) async fn launch(
        number: u32,
        settings: Arc<GroupSettings>,
        storage: Arc<SharedStorage>,
        metrics: RaftMetrics,
    ) -> Result<Self, OpenError> {
        let rt = GroupRuntime::of(settings.runtime, number);
        let rt = rt.map_err(|source| settings.store_error(source))?;
        let (launching, place) = (Arc::clone(&settings), Arc::clone(&storage));
        let launched = rt.spawn(async move {
            let started = start(number, &launching, &place, metrics).await;
            if started.is_err() {
                let left = state_machine::blocking(move || place.release()).await;
                left.map_err(|source| launching.store_error(source))?;
            }
            started
        });
        let Started {
            raft,
            proposals,
            watch,
            fence,
            divergence,
            state,
            machine_gone,
            reclaiming,
        } = launched
            .await
            .map_err(|error| settings.raft_error(&error))??;
        let to_leader = settings.peers.clone().zip(watch);
        Ok(Self(Arc::new(Shared {
            route: to_leader
                .map(|(peers, watch)| LeaderRoute::new(peers, raft.clone(), watch, number)),
            fence,
            divergence,
            changing: tokio::sync::Mutex::default(),
            future_sessions: Mutex::default(),
            raft,
            identity: settings.identity.clone(),
            proposals,
            state,
            storage,
            closing: Mutex::new(Some(Closing {
                machine_gone,
                reclaiming,
                rt,
            })),
        })))
    }

    /// Proposes `command`, which holds `entries` entries of callers. If another node leads the
    /// group, forwards the command to that node.
    ///
    /// The command is sent at once, not when the future is first polled. Dropping the future does
    /// not cancel it.
    pub fn propose(
        &self,
        command: Command,
        entries: u32,
    ) -> impl Future<Output = Answer> + Send + 'static + use<> {
        let command = match self.0.proposals.held.admit(&command) {
            Ok(command) => command,
            Err(refused) => return Either::Right(Either::Left(ready(Answer::Err(refused)))),
        };
        let elsewhere = self.0.route.as_ref().filter(|route| !route.is_local());
        let Some(route) = elsewhere else {
            return Either::Left(self.propose_here(command, entries));
        };
        let (answer, answered) = oneshot::channel();
        let (group, route) = (self.clone(), route.clone());
        tokio::spawn(async move {
            let here = |command| group.propose_here(command, entries);
            // Sending fails only if the caller has left, and so needs no answer.
            answer
                .send(route.propose(command, entries, here).await)
                .ok();
        });
        Either::Right(Either::Right(wait_for(answered)))
    }

    /// Returns whether this node must refuse pre-votes that openraft would grant. See
    /// [`LeaderWatch::upholds_waived_lease`].
    pub(crate) fn upholds_waived_lease(&self) -> bool {
        self.0
            .route
            .as_ref()
            .is_some_and(|route| route.leader_watch().upholds_waived_lease())
    }

    /// Proposes a command that another node has forwarded to this one as the leader.
    pub(super) async fn propose_for_peer(&self, command: &Command, entries: u32) -> Answer {
        // Count the command's memory here too. The sender counts it only until the answer, which
        // may be sent before this node's disk has the command.
        let command = self.0.proposals.held.admit(command)?;
        self.propose_here(command, entries).await
    }

    /// Proposes `command` at this node, whether or not it leads. If the node leads and then loses
    /// its majority, the caller gets an unknown outcome, instead of waiting for the majority to
    /// return.
    fn propose_here(
        &self,
        command: Command,
        entries: u32,
    ) -> impl Future<Output = Answer> + Send + 'static + use<> {
        // Subscribe before submitting, so that a release of the callers in between is not missed.
        let released = self.leader_watch().map(LeaderWatch::callers_released);
        leader_loss::unless_released(released, wait_for(self.submit(command, entries)))
    }

    fn submit(&self, command: Command, entries: u32) -> oneshot::Receiver<Answer> {
        let (answer, answered) = oneshot::channel();
        // Refuse a command that this version does not know. Once in the log, it would stop every
        // replica permanently.
        let refused = match command.kind() {
            Err(foreign @ CommandError::Foreign { .. }) => Some(foreign.to_string()),
            _ => command.expansion().oversized.map(|why| why.to_string()),
        };
        match refused {
            Some(why) => {
                answer.send(Err(ProposeError::Refused(why.into()))).ok();
            }
            // openraft would refuse the command too once the leader's lease has expired, but this
            // error gives the reason.
            _ if self.leader_watch().is_some_and(LeaderWatch::leader_lost) => {
                answer
                    .send(Err(ProposeError::Refused(NO_LEADER.into())))
                    .ok();
            }
            _ => self.0.proposals.submit(Proposal {
                command,
                entries,
                answer,
            }),
        }
        answered
    }

    /// Waits until this node has applied every write that any node acknowledged before the call. A
    /// read after that is linearizable.
    ///
    /// # Errors
    /// If no leader is known, or if this node was removed. Also if the leader cannot confirm its
    /// leadership, or this node cannot apply the writes, within two election timeouts each.
    pub async fn linearize(&self) -> Result<(), ReadError> {
        match &self.0.route {
            // A standalone node is always the leader, and applies a write before it answers.
            None => Ok(()),
            Some(route) => route.linearize().await.map(drop),
        }
    }

    pub(super) fn raft(&self) -> &Raft<Types, StateMachine> {
        &self.0.raft
    }

    pub(super) fn fence(&self) -> &Fence {
        &self.0.fence
    }

    pub(super) fn divergence(&self) -> &Divergence {
        &self.0.divergence
    }

    pub(super) fn leader_route(&self) -> Option<&LeaderRoute> {
        self.0.route.as_ref()
    }

    /// Returns the identity of the node that this group runs on.
    pub(super) fn identity(&self) -> &Identity {
        &self.0.identity
    }

    pub(super) fn state(&self) -> &StateStore {
        &self.0.state
    }

    /// Returns a view of the state that this node has applied.
    #[must_use]
    pub fn view(&self) -> View {
        View::new(Arc::clone(&self.0.state))
    }

    /// Returns a view of the sessions that this node has applied.
    #[must_use]
    pub fn sessions(&self) -> Sessions {
        self.view().sessions()
    }

    pub(super) fn leader_watch(&self) -> Option<&LeaderWatch> {
        self.0.route.as_ref().map(LeaderRoute::leader_watch)
    }

    /// Returns whether the group accepts writes at this node. [`Self::obstacle`] gives the reason
    /// if it does not.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.obstacle().is_none()
    }

    /// Returns why the group accepts no writes at this node, phrased to follow the group's name.
    /// Returns `None` if the group is running, has replayed its log, and has a working leader: this
    /// node, or one that this node is in contact with.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        if let Some(why) = self.0.divergence.found() {
            return Some(why.to_owned());
        }
        if let Some(route) = &self.0.route {
            let unrecovered = "is still replaying its log";
            let recovered = || route.has_recovered();
            let obstacle = route.leader_watch().obstacle();
            return obstacle.or_else(|| (!recovered()).then(|| unrecovered.to_owned()));
        }
        let metrics = self.0.raft.metrics();
        let now = metrics.borrow_watched();
        match &now.running_state {
            Err(fault) => Some(format!("has stopped: {fault}")),
            Ok(()) if now.current_leader == Some(self.0.identity.node) => None,
            Ok(()) => Some("has no leader".to_owned()),
        }
    }

    /// Returns the number of proposals submitted to the Raft core since the group was opened.
    #[must_use]
    pub fn proposals(&self) -> u64 {
        self.0.proposals.metrics.write_requests.get()
    }

    /// Returns how many entries were proposed after their caller had left, since the group was
    /// opened.
    #[must_use]
    pub fn ghosts(&self) -> u64 {
        self.0.proposals.metrics.ghosts.get()
    }

    /// Waits until some of the log has been purged, and returns the last purged index.
    #[cfg(test)]
    pub(super) async fn wait_until_purged(&self) -> u64 {
        let timeout = Some(SHUTDOWN_TIMEOUT);
        let wait = self.0.raft.wait(timeout);
        let now = wait
            .metrics(|now| now.purged.is_some(), "purged")
            .await
            .unwrap();
        now.purged.map_or(0, |id| id.index)
    }

    /// Returns the store of the applied state.
    #[cfg(test)]
    pub(super) fn store(&self) -> Arc<StateStore> {
        Arc::clone(&self.0.state)
    }

    /// Returns the log database, which all groups share.
    #[cfg(test)]
    pub(super) fn log(&self) -> &crate::log::LogDatabase {
        &self.0.storage.log
    }

    /// Stops the group and makes its state durable. The last of a node's groups also closes the
    /// data directory, so that it can be reopened at once. A second call does nothing.
    ///
    /// # Errors
    /// If the state cannot be flushed or a database stays in use. Even then no acknowledged write
    /// is lost, since the log has it.
    pub async fn shutdown(&self) -> io::Result<()> {
        let closing = lock(&self.0.closing).take();
        let Some(Closing {
            machine_gone,
            reclaiming,
            rt,
        }) = closing
        else {
            return Ok(());
        };
        reclaiming.abort();
        if let Some(watch) = self.leader_watch() {
            watch.end().await;
        }
        self.end_core().await;
        // Abort any snapshot in progress. It can take minutes for a large state, and can just as
        // well be made after the next start.
        self.0.state.is_closing.store(true, Ordering::Relaxed);
        // openraft drops the state machine once it has finished applying the committed entries.
        tokio::time::timeout(SHUTDOWN_TIMEOUT, machine_gone)
            .await
            .ok();
        let (state, storage) = (Arc::clone(&self.0.state), Arc::clone(&self.0.storage));
        let closed = state_machine::blocking(move || {
            let flushed = state.flush();
            let closed = state.database.close();
            let left = storage.release();
            flushed.and(closed).and(left)
        })
        .await;
        drop(rt);
        closed
    }
}

/// Returns the status for a write whose write session has expired. The state machine reports that
/// as `Applied::Conflict` for a command that has a write id.
pub fn expired() -> Status {
    Status::unknown(
        "the write is older than the store remembers, so an earlier attempt may have been \
         applied; if this persists, correct the clock of the proxy's machine",
    )
}

/// The parts of a running group, as [`start`] returns them.
struct Started {
    raft: Raft<Types, StateMachine>,
    proposals: Proposals,
    watch: Option<LeaderWatch>,
    fence: Fence,
    divergence: Divergence,
    state: Arc<StateStore>,
    machine_gone: oneshot::Receiver<()>,
    reclaiming: JoinHandle<()>,
}

/// Starts a group. Call this on the runtime that the group is to run on.
async fn start(
    number: u32,
    settings: &Arc<GroupSettings>,
    storage: &Arc<SharedStorage>,
    metrics: RaftMetrics,
) -> Result<Started, OpenError> {
    let metrics = Arc::new(metrics);
    let (log_store, state, fence) = {
        let (settings, storage) = (Arc::clone(settings), Arc::clone(storage));
        let metrics = Arc::clone(&metrics);
        tokio::task::spawn_blocking(move || open_stores(number, &settings, &storage, metrics))
    }
    .await
    .map_err(|error| settings.raft_error(&error))??;
    let started = StateMachine::start(
        Arc::clone(&state),
        Arc::clone(&metrics),
        settings.snapshot_log_bytes(),
    );
    let (mut machine, machine_gone) = started.map_err(|source| settings.store_error(source))?;
    let mut config = timing::config(&settings.timing, settings.snapshot_log_bytes());
    if settings.peers.is_none() {
        machine.stand_alone();
        config.max_in_snapshot_log_to_keep = 0;
    }
    config.enable_elect = fence.is_passed_by(log_store.last());
    let config = config.validate();
    let config = Arc::new(config.map_err(|error| settings.raft_error(&error))?);
    let node = settings.identity.node;
    // A standalone node has no peers, but openraft requires a network anyway.
    let peers = settings.peers.clone();
    let peers = peers.unwrap_or_else(|| {
        Peers::none(
            &settings.identity.cluster,
            settings.identity.node,
            settings.timing,
        )
    });
    let divergence = Divergence::new(number, log_store.clone(), state.position().applied);
    let factory = NetworkFactory::new(peers, number, LagLimit::new(&state, &config));
    let raft = Raft::new(node, config, factory, log_store.clone(), machine).await;
    let raft = raft.map_err(|error| settings.raft_error(&error))?;
    let fence = Fence::start(raft.clone(), state.home.clone(), fence);
    let watch = settings.peers.clone().map(|peers| {
        let (raft, metrics) = (raft.clone(), Arc::clone(&metrics));
        LeaderWatch::start(raft, peers, settings.timing, number, fence.clone(), metrics)
    });
    if settings.peers.is_none() {
        // Only a standalone node waits for leadership here. In a cluster, a majority may take long
        // to come up, and may need this node to finish starting first.
        if let Err(reason) = lead_alone(&raft, node).await {
            raft.shutdown().await.ok();
            return Err(settings.raft_error(&reason));
        }
        metrics.set_leadership(ServerState::Leader, Some(node));
        metrics.set_members(1, 0);
    }
    let proposals = Proposals::start(raft.clone(), metrics, settings.pipeline);
    let reclaimer = Reclaimer::new(raft.clone(), log_store, Arc::clone(&state));
    Ok(Started {
        raft,
        proposals,
        watch,
        fence,
        divergence,
        state,
        machine_gone,
        reclaiming: tokio::spawn(reclaimer.run()),
    })
}

/// Makes a standalone node the only member of its group. Then waits until the node leads, and has
/// applied all that its log held.
async fn lead_alone(raft: &Raft<Types, StateMachine>, node: u64) -> Result<(), String> {
    let members = BTreeMap::from([(node, BasicNode::default())]);
    match raft.initialize(members).await {
        // `NotAllowed` means that an earlier start has initialized the group.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => return Err(error.to_string()),
    }
    let wait = raft.wait(Some(LEAD_TIMEOUT));
    let led = wait.metrics(|now| now.current_leader == Some(node), "leads its group");
    led.await.map_err(|error| {
        format!(
            "{error}; a standalone node leads at once: if this one has other members, start it \
             with --config and its node's file"
        )
    })?;
    let recovered = raft.wait_for_recovery(None).await;
    recovered.map(|_| ()).map_err(|error| error.to_string())
}

fn open_stores(
    number: u32,
    settings: &GroupSettings,
    storage: &SharedStorage,
    metrics: Arc<RaftMetrics>,
) -> Result<(LogStore, Arc<StateStore>, FenceAt), OpenError> {
    let path = &settings.data_dir;
    let store_error = |source| settings.store_error(source);
    let state = StateStore::open(&group_home(path, number)).map_err(store_error)?;
    let opened = storage.log.group(number, metrics).and_then(|store| {
        let bytes = store.stored_bytes()?;
        state.bytes_since_snapshot.store(bytes, Ordering::Relaxed);
        Ok(store)
    });
    let log_store = opened.map_err(store_error)?;
    let (purged, applied) = (log_store.purged(), state.position().applied);
    if purged > applied {
        return Err(OpenError::LogGap {
            path: path.clone(),
            purged: purged.map_or(0, |id| id.index),
            applied: applied.map_or_else(|| "nothing".into(), |id| format!("entry {}", id.index)),
        });
    }
    state_machine::remove_stale_snapshot(&state, purged, log_store.last()).map_err(store_error)?;
    let fence = FenceAt::read(&state.home).map_err(store_error)?;
    Ok((log_store, Arc::new(state), fence))
}
