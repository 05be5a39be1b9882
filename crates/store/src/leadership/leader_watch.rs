//! Tracks whether a group has a leader that is backed by a majority, as far as this node can tell.
//! Readiness, the routing of requests and the leader metrics rely on it.
//!
//! openraft keeps naming a leader until another node starts an election, even if that leader is
//! dead or cut off. Here a leader is valid only while it is *in touch*. On the leader, that means
//! that a majority has acknowledged it recently. On the other members, it means that they have
//! heard from it recently. "Recently" is the longest election timeout, after which another node
//! would start an election. A leader that stops applying committed entries, because its disk hangs,
//! answers no callers, and so resigns.
//!
//! Queries are cheap and never wait. A background task polls the Raft core several times per
//! election timeout, and caches what only the core knows.

mod crash;
mod removal;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use ferry_base::store_settings::Timing;
use ferry_layers::internal::lock;
use openraft::{
    Instant as _, Raft, ServerState, alias::InstantOf, async_runtime::watch::WatchReceiver as _,
};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, sleep, timeout},
};

use super::{
    fence::Fence,
    leader_loss::{self, LeaderLoss},
    membership_state::{InterruptedChange, end_term, is_responsive, leads},
    silent_members::{MemberEvent, Seen, SilentMembers},
    stall::Stall,
};
use crate::{
    metrics::RaftMetrics,
    network::{Peers, greet},
    state_machine::StateMachine,
    types::{LogId, Types},
};

/// How many times the Raft core is polled within the longest election timeout.
pub(super) const POLLS: u32 = 8;
/// How long a node may make no progress with pending log entries before it is considered stalled,
/// in multiples of the longest election timeout. A leader that applies nothing for that long is
/// lost (see `leader_loss.rs`), unless it is the only voter.
const STALLED: u32 = 2;

/// Why a group currently accepts no writes at this node. Each message is phrased to follow the
/// group's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaderError {
    #[error("has stopped: {0}")]
    Stopped(String),
    #[error(
        "has no members known to this node; unless the cluster is being founded, add the node with \
         `ferry cluster add`, after `ferry cluster remove` if it has lost its data"
    )]
    NoMembers,
    #[error(
        "does not include this node, which was removed from the cluster or is still being added"
    )]
    NotMember,
    #[error(
        "does not include this node, which was removed from the cluster; stop it, or add it again \
         with `ferry cluster add`"
    )]
    Removed,
    #[error("has no leader")]
    NoLeader,
    #[error("has no leader: this node leads it, but no majority has answered it for {0:?}")]
    NoMajority(Duration),
    #[error(
        "has no leader: this node leads it, but its disk has completed no committed write for \
         {0:?}"
    )]
    Stalled(Duration),
    #[error("has no leader: node {0} leads it, but was not heard from for {1:?}")]
    Silent(u64, Duration),
}

type Heard = InstantOf<Types>;

/// Watches one group's leader.
#[derive(Clone)]
pub(crate) struct LeaderWatch(Arc<Shared>);

struct Shared {
    raft: Raft<Types, StateMachine>,
    peers: Peers,
    timing: Timing,
    began: Instant,
    /// When this node last heard from its leader or, if it leads, when it was elected.
    heard: Mutex<Option<Heard>>,
    /// How long this node has had committed log entries waiting, without applying any.
    stall: Mutex<Duration>,
    /// How long this node's log has had uncommitted entries, without any being committed.
    uncommitted: Mutex<Duration>,
    /// The leader that this node's calls cannot reach, and since when.
    unreachable_leader: Mutex<Option<(u64, Instant)>>,
    loss: watch::Sender<LeaderLoss>,
    /// Whether a member has reported this node's removal, and no leader has been heard since.
    is_removed: watch::Sender<bool>,
    upholds_waived_lease: AtomicBool,
    /// Whether the group is about to stop. The lock is held during each request to the Raft core.
    has_ended: tokio::sync::Mutex<bool>,
}

impl LeaderWatch {
    /// Spawns the tasks that watch the leader until the group stops. Must be called within a tokio
    /// runtime.
    pub(crate) fn start(
        raft: Raft<Types, StateMachine>,
        peers: Peers,
        timing: Timing,
        group: u32,
        fence: Fence,
        metrics: Arc<RaftMetrics>,
    ) -> Self {
        let leader_watch = Self(Arc::new(Shared {
            raft,
            peers,
            timing,
            began: Instant::now(),
            heard: Mutex::default(),
            stall: Mutex::default(),
            uncommitted: Mutex::default(),
            unreachable_leader: Mutex::default(),
            loss: watch::Sender::default(),
            is_removed: watch::Sender::default(),
            upholds_waived_lease: AtomicBool::default(),
            has_ended: tokio::sync::Mutex::default(),
        }));
        tokio::spawn(leader_watch.clone().run(group, metrics));
        tokio::spawn(leader_watch.clone().replace_crashed(group, fence));
        tokio::spawn(leader_watch.clone().detect_removal(group));
        leader_watch
    }

    /// Stops watching. Call this before stopping the group, since openraft logs an error for a
    /// request to a core that has stopped.
    pub(crate) async fn end(&self) {
        *self.0.has_ended.lock().await = true;
    }

    pub(crate) fn timing(&self) -> Timing {
        self.0.timing
    }

    /// Returns whether the node that openraft names as the leader is lost (see `leader_loss.rs`).
    /// This is very cheap while no leader is lost.
    pub(crate) fn leader_lost(&self) -> bool {
        let lost_leader = self.0.loss.borrow().lost_leader();
        lost_leader.is_some()
            && lost_leader == self.0.raft.metrics().borrow_watched().current_leader
    }

    /// Returns a future that resolves when callers should stop waiting for this node as the leader.
    /// Only releases after this call resolve it.
    pub(crate) fn callers_released(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        leader_loss::released(&self.0.loss)
    }

    /// Returns the node that leads the group with a majority, or the reason why this node knows of
    /// none.
    pub(crate) fn leader(&self) -> Result<u64, LeaderError> {
        match self.leader_in_touch() {
            Err(stopped @ LeaderError::Stopped(_)) => Err(stopped),
            _ if *self.0.is_removed.borrow() => Err(LeaderError::Removed),
            leader => leader,
        }
    }

    /// Returns the leader, judged only by this node's log and the heartbeats. Unlike
    /// [`Self::leader`], it ignores reports that this node was removed.
    fn leader_in_touch(&self) -> Result<u64, LeaderError> {
        let metrics = self.0.raft.metrics();
        let now = metrics.borrow_watched();
        if let Err(fault) = &now.running_state {
            return Err(LeaderError::Stopped(fault.to_string()));
        }
        let members = now.membership_config.membership();
        if members.voter_ids().next().is_none() {
            return Err(LeaderError::NoMembers);
        }
        if members.get_node(&now.id).is_none() {
            return Err(LeaderError::NotMember);
        }
        let leader = now.current_leader.ok_or(LeaderError::NoLeader)?;
        let leads_here = leader == now.id;
        if leads_here && members.voter_ids().all(|voter| voter == now.id) {
            return Ok(leader);
        }
        let stall = *lock(&self.0.stall);
        if leads_here && stall > STALLED * self.0.timing.election_max {
            return Err(LeaderError::Stalled(rounded(stall)));
        }
        let heard = *self.heard();
        let last = match leads_here {
            true => now.last_quorum_acked.map(|acked| acked.into_inner()),
            false => heard,
        };
        // For a leader that no majority has acknowledged yet, measure the silence from its
        // election.
        let since = last.or(heard);
        let silence = since.map_or_else(|| self.0.began.elapsed(), |since| since.elapsed());
        if last.is_some() && silence <= self.0.timing.election_max {
            return Ok(leader);
        }
        let silence = rounded(silence);
        Err(match leads_here {
            true => LeaderError::NoMajority(silence),
            false => LeaderError::Silent(leader, silence),
        })
    }

    /// Returns why the group cannot serve callers at this node, or `None` if it can.
    ///
    /// Besides the errors of [`Self::leader`], this reports three cases in which the leader stays
    /// valid:
    ///
    /// - This node receives the leader's heartbeats, but its own calls do not reach the leader.
    /// - This node leads, but commits nothing, because too many members lack most of the log.
    ///   Another leader would do no better.
    /// - This node follows, but applies nothing, as while it waits for a snapshot. Reads would time
    ///   out here, and a rolling restart should not stop the next node meanwhile.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let leader = match self.leader() {
            Err(error) => return Some(error.to_string()),
            Ok(leader) => leader,
        };
        let unreachable_leader = *lock(&self.0.unreachable_leader);
        let lasts = |since: Instant| since.elapsed() > self.0.timing.election_max;
        if unreachable_leader.is_some_and(|(node, since)| node == leader && lasts(since)) {
            return Some(format!(
                "is led by node {leader}, whose heartbeats arrive but which this node cannot reach"
            ));
        }
        let leads_here = leader == *self.0.raft.node_id();
        let stall = match leads_here {
            true => *lock(&self.0.uncommitted),
            false => *lock(&self.0.stall),
        };
        let is_stalled = stall > STALLED * self.0.timing.election_max;
        is_stalled.then(|| match (leads_here, rounded(stall)) {
            (true, stall) => {
                format!("has committed nothing for {stall:?}: too few members have its log on disk")
            }
            (false, stall) => format!(
                "is ahead of this node, which has applied nothing for {stall:?}: it waits for log \
                 or a snapshot from node {leader}, or for its disk"
            ),
        })
    }

    /// Records that a call did not reach the leader, `node` at `address`. Then sends it `Greet`
    /// calls until it answers or no longer leads. Clients may avoid a node that is not ready, so
    /// their calls cannot be relied on to detect the recovery.
    pub(crate) fn on_leader_unreachable(&self, node: u64, address: &str) {
        let mut unreachable_leader = lock(&self.0.unreachable_leader);
        if unreachable_leader.is_some() {
            return;
        }
        *unreachable_leader = Some((node, Instant::now()));
        let (watch, address) = (self.clone(), address.to_owned());
        tokio::spawn(async move {
            while watch.leader() == Ok(node)
                && greet(&watch.0.peers, Some(node), &address).await.is_err()
            {
                sleep(watch.0.timing.election_max / POLLS).await;
            }
            *lock(&watch.0.unreachable_leader) = None;
        });
    }

    fn heard(&self) -> std::sync::MutexGuard<'_, Option<Heard>> {
        lock(&self.0.heard)
    }

    /// Polls the Raft core until the group stops. Updates the cached state and the metrics, logs
    /// changes, and resigns if this node is a lost leader.
    async fn run(self, group: u32, metrics: Arc<RaftMetrics>) {
        let election_max = self.0.timing.election_max;
        let mut polls = tokio::time::interval(election_max / POLLS);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Delay the first warning about a missing leader, since the nodes first have to find each
        // other.
        let mut led = Instant::now() + 2 * election_max;
        let mut last_leader = None;
        let (mut lost, mut releases) = (false, 0);
        let (mut interrupted, mut silent_members) =
            (InterruptedChange::default(), SilentMembers::default());
        let (mut stall, mut uncommitted) = (Stall::default(), Stall::default());
        loop {
            polls.tick().await;
            let raft = &self.0.raft;
            let has_ended = self.0.has_ended.lock().await;
            // The core can also stop on a fatal error, such as a full disk.
            if *has_ended || raft.metrics().borrow_watched().running_state.is_err() {
                break;
            }
            let heard = raft.with_raft_state(|state| state.vote_last_modified());
            // A core whose disk hangs may not answer.
            match timeout(election_max, heard).await {
                Ok(Ok(heard)) => *self.heard() = heard,
                Ok(Err(_)) => break,
                Err(_) => {}
            }
            drop(has_ended);
            self.observe(&mut stall, &mut uncommitted);
            let leader = self.leader();
            let role = raft.metrics().borrow_watched().state;
            metrics.set_leadership(role, leader.as_ref().ok().copied());
            self.record_members(&metrics, &leader);
            let node = *self.0.raft.node_id();
            // Ignore a removal here: a removed node must also stop sending writes to a leader that
            // it no longer hears.
            let in_touch = self.leader_in_touch();
            self.0
                .loss
                .send_if_modified(|loss| loss.observe(node, &in_touch, election_max));
            let loss = *self.0.loss.borrow();
            if loss.lost_leader() == Some(node) && loss.releases() > releases {
                self.resign();
            }
            releases = loss.releases();
            match leader {
                Ok(leader) => {
                    if lost {
                        tracing::info!(group, leader, "the Raft group has a leader: node {leader}");
                    } else if last_leader != Some(leader) {
                        tracing::info!(
                            group,
                            leader,
                            "the Raft group has a new leader: node {leader}"
                        );
                    }
                    last_leader = Some(leader);
                    (led, lost) = (Instant::now(), false);
                    interrupted.finish(&self.0.raft, election_max);
                }
                // Warn only after an election timeout. A shorter time without a leader is an
                // ordinary election.
                Err(why) if !lost && led.elapsed() > election_max => {
                    tracing::warn!(
                        group,
                        "the Raft group {why}; until that changes it refuses writes"
                    );
                    lost = true;
                }
                Err(_) => {}
            }
            for event in
                silent_members.observe(&self.observed_members(), Instant::now(), election_max)
            {
                match event {
                    MemberEvent::Silent(node) => tracing::warn!(
                        group,
                        node,
                        "node {node} has not answered this leader for {election_max:?}, or \
                         accepts no log entries{}",
                        self.unreached(node)
                    ),
                    MemberEvent::Recovered(node) => {
                        tracing::info!(group, node, "node {node} answers again")
                    }
                }
            }
            let silent = i64::try_from(silent_members.count()).unwrap_or(i64::MAX);
            metrics.silent_members.set(silent);
        }
        metrics.set_leadership(ServerState::Shutdown, None);
        metrics.silent_members.set(0);
    }

    fn record_members(&self, metrics: &RaftMetrics, leader: &Result<u64, LeaderError>) {
        // A node that is not a member has an outdated list of members.
        if matches!(leader, Err(LeaderError::Removed | LeaderError::NotMember)) {
            metrics.set_members(0, 0);
            return;
        }
        let core = self.0.raft.metrics();
        let now = core.borrow_watched();
        let members = now.membership_config.membership();
        let voters = members.voter_ids().count();
        metrics.set_members(voters, members.nodes().count() - voters);
    }

    /// Updates how long this node has applied nothing, and how long its log has had nothing
    /// committed.
    fn observe(&self, stall: &mut Stall, uncommitted: &mut Stall) {
        let metrics = self.0.raft.metrics();
        let now = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let (applied, committed) = (index(now.last_applied), index(now.cluster_committed));
        let at = Instant::now();
        *lock(&self.0.stall) = stall.observe(applied, committed, at);
        *lock(&self.0.uncommitted) = uncommitted.observe(committed, now.last_log_index, at);
    }

    /// Returns why the last attempt to connect to `node` failed, as a suffix for a log message.
    /// Returns an empty string if it did not fail.
    fn unreached(&self, node: u64) -> String {
        let address = {
            let metrics = self.0.raft.metrics();
            let now = metrics.borrow_watched();
            let member = now.membership_config.membership().get_node(&node);
            member.map_or_else(String::new, |at| at.addr.clone())
        };
        let failure = self.0.peers.connect_failure(&address);
        failure.map_or_else(String::new, |why| {
            format!(": {address} cannot be reached: {why}")
        })
    }

    /// Gives up leadership. Followers that hear this leader, but whose answers reach it too late,
    /// would otherwise never replace it.
    ///
    /// The term is ended by a vote for the other voter with the smallest number. Within a term,
    /// openraft orders votes by node number, so that vote blocks no other candidate.
    fn resign(&self) {
        let raft = self.0.raft.clone();
        let other = {
            let metrics = raft.metrics();
            let now = metrics.borrow_watched();
            let mut voters = now.membership_config.membership().voter_ids();
            voters.find(|voter| *voter != now.id)
        };
        if let Some(other) = other {
            // Do not wait for this. It takes a disk sync, and the polling must continue.
            tokio::spawn(async move { end_term(&raft, other).await.ok() });
        }
    }

    /// Returns what this leader knows of each other member. The map is empty if this node does not
    /// lead.
    fn observed_members(&self) -> BTreeMap<u64, Seen> {
        let metrics = self.0.raft.metrics();
        let now = metrics.borrow_watched();
        if !leads(&now) {
            return BTreeMap::new();
        }
        let lately = self.0.timing.election_max;
        let members = now.membership_config.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let others = members.nodes().filter(|(node, _)| **node != now.id);
        let seen = others.map(|(node, _)| {
            let matched = now.replication.as_ref().and_then(|all| all.get(node));
            let seen = Seen {
                is_responsive: is_responsive(&now, *node, lately),
                has: index(matched.copied().flatten()),
                // No log entry is due from a learner, which may wait any length of time for its
                // first snapshot.
                due: index(now.cluster_committed).filter(|_| voters.contains(node)),
            };
            (*node, seen)
        });
        seen.collect()
    }
}

/// Rounds `span` down to whole milliseconds, for messages.
fn rounded(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
