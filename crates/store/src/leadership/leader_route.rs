//! Forwards writes, read-index requests and membership changes to a group's leader. In a cluster,
//! each `Group` has one [`LeaderRoute`].
//!
//! Clients never learn which node leads. Any node has their request carried out, or reports what is
//! known of its outcome. A request is forwarded only one hop: a node that receives it but no longer
//! leads answers `Refused` before it appends anything, so the sender can safely retry.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ferry_base::{
    command::Command,
    proto::raft::{
        ChangeRequest, ProposeRequest, ReadIndexRequest, change_request::Change,
        propose_reply::Outcome,
    },
};
use openraft::{
    BasicNode, LinearizerOption, Raft,
    async_runtime::watch::WatchReceiver as _,
    errors::RaftError,
    metrics::{RaftMetrics, WaitError},
};
use tonic::Status;

use super::{leader_watch::LeaderWatch, membership_state::is_removal};
use crate::{
    network::{Peers, Traffic, never_sent, transport_error, wire},
    state_machine::StateMachine,
    types::{Answer, LogId, ProposeError, Types},
};

/// The most attempts for one write. A refused write is retried at the node that leads by then.
const ATTEMPTS_MAX: usize = 3;

/// The reason for refusing a write while the group has no leader.
pub(crate) const NO_LEADER: &str = "the Raft group has no leader";

/// The reason why a removed node refuses a linearizable read.
const REMOVED: &str = "this node was removed from the cluster, so call another";

/// Why a linearizable read cannot be served now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader is known.
    #[error(
        "the Raft group has no leader known to this node; try again, or read stale data with the metadata \
         ferry-read: stale"
    )]
    NoLeader,
    /// The leader could not be asked, or could not prove that it still leads.
    #[error(
        "cannot guarantee a linearizable read: {0}; try again, or read stale data with the \
         metadata ferry-read: stale"
    )]
    Unconfirmed(String),
}

/// The leader of a group, as this node sees it.
#[derive(Debug)]
pub(crate) enum Leader {
    /// This node.
    Local,
    /// Another node, with its number and address.
    Remote(u64, String),
    /// No leader is known.
    Unknown,
}

/// Waits until this node has recovered after a start. It has recovered once the entries that its
/// log held when it first heard a leader's commit index are committed, and it has applied
/// everything that was committed by then.
///
/// `Raft::wait_for_recovery` is not used, because it waits for a moment at which the whole log is
/// committed. Under load the log keeps growing, so that moment may never come.
async fn recover(raft: &Raft<Types, StateMachine>) -> Result<(), WaitError> {
    let wait = raft.wait(None);
    let heard = wait.metrics(|now| now.cluster_committed.is_some(), "a leader is heard");
    let had = heard.await?.last_log_index;
    let is_covered = |now: &RaftMetrics<Types>| {
        // The log may have become shorter, since a new leader replaces uncommitted entries.
        now.cluster_committed.map(|id| id.index) >= had.min(now.last_log_index)
    };
    let covered = wait
        .metrics(is_covered, "the log of before is committed")
        .await?;
    let upto = covered.cluster_committed.map(|id| id.index);
    wait.applied_index_at_least(upto, "it is applied").await?;
    Ok(())
}

/// Sends one group's requests to its leader.
#[derive(Clone)]
pub(crate) struct LeaderRoute {
    peers: Peers,
    raft: Raft<Types, StateMachine>,
    leader_watch: LeaderWatch,
    group: u32,
    recovered: Arc<AtomicBool>,
}

impl LeaderRoute {
    /// Creates the route, and spawns its background tasks. Must be called within a tokio runtime.
    pub(crate) fn new(
        peers: Peers,
        raft: Raft<Types, StateMachine>,
        leader_watch: LeaderWatch,
        group: u32,
    ) -> Self {
        let recovered = Arc::new(AtomicBool::new(false));
        let (recovering, has) = (raft.clone(), Arc::clone(&recovered));
        tokio::spawn(async move {
            has.store(recover(&recovering).await.is_ok(), Ordering::Relaxed);
        });
        Self {
            peers,
            raft,
            leader_watch,
            group,
            recovered,
        }
    }

    /// Returns whether this node has replayed its log since the start. See [`recover`].
    pub(crate) fn has_recovered(&self) -> bool {
        self.recovered.load(Ordering::Relaxed)
    }

    pub(crate) const fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) const fn leader_watch(&self) -> &LeaderWatch {
        &self.leader_watch
    }

    pub(crate) fn leader(&self) -> Leader {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        match now.current_leader {
            Some(leader) if leader == now.id => Leader::Local,
            Some(leader) => {
                let members = now.membership_config.membership();
                match members.get_node(&leader) {
                    Some(BasicNode { addr }) => Leader::Remote(leader, addr.clone()),
                    None => Leader::Unknown,
                }
            }
            None => Leader::Unknown,
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        matches!(self.leader(), Leader::Local)
    }

    /// Returns the leader to send callers' requests to. Unlike [`Self::leader`], returns `Unknown`
    /// in two more cases:
    ///
    /// - The leader is lost, so a call to it would only wait and then fail.
    /// - The leader is another node that this one knows only from its stored log, and has not heard
    ///   from. A node that runs on a copy of a data directory must not write to the original
    ///   cluster.
    ///
    /// The second case does not apply to this node as the leader: just after its election it knows
    /// no commit index either, but accepts writes.
    fn live_leader(&self) -> Leader {
        let is_heard = || {
            let metrics = self.raft.metrics();
            metrics.borrow_watched().cluster_committed.is_some()
        };
        match self.leader() {
            _ if self.leader_watch.leader_lost() => Leader::Unknown,
            Leader::Remote(..) if !self.has_recovered() && !is_heard() => Leader::Unknown,
            leader => leader,
        }
    }

    /// Proposes `command` at the leader, and retries if it is refused. Calls `here` if this node is
    /// the leader.
    pub(crate) async fn propose<F>(
        &self,
        command: Command,
        entries: u32,
        here: impl Fn(Command) -> F,
    ) -> Answer
    where
        F: Future<Output = Answer>,
    {
        let mut refused = ProposeError::Refused(NO_LEADER.into());
        let mut before = None;
        for _ in 0..ATTEMPTS_MAX {
            let answer = match self.live_leader() {
                Leader::Unknown => return Err(refused),
                Leader::Local => here(command.clone()).await,
                // The same remote node has just refused the write, so an immediate retry would fail
                // too.
                Leader::Remote(node, _) if before == Some(node) => return Err(refused),
                Leader::Remote(node, address) => {
                    before = Some(node);
                    self.send(node, &address, &command, entries).await
                }
            };
            match answer {
                Err(error @ ProposeError::Refused(_)) => refused = error,
                answer => return answer,
            }
        }
        Err(refused)
    }

    async fn send(&self, node: u64, address: &str, command: &Command, entries: u32) -> Answer {
        // Drop the status's message. It contains addresses, which must not reach callers.
        let refused = |_: &Status| {
            ProposeError::Refused("the Raft group's leader cannot be reached from this node".into())
        };
        let mut client = self
            .peers
            .client(address, Traffic::Append)
            .map_err(|status| refused(&status))?;
        let request = ProposeRequest {
            group: self.group,
            command: command.encoded().clone(),
            entries,
        };
        let request = self.peers.identity().attach(request, Some(node));
        let reply = client.propose(request).await.map_err(|status| {
            self.peers.on_refused(address, &status);
            match never_sent(&status) {
                true => {
                    self.leader_watch.on_leader_unreachable(node, address);
                    refused(&status)
                }
                false => ProposeError::Unknown(
                    "the connection to the Raft group's leader was lost after the write was sent"
                        .into(),
                ),
            }
        })?;
        match reply.into_inner().outcome {
            Some(Outcome::Applied(applied)) => serde_json::from_slice(&applied)
                .map_err(|_| ProposeError::Unknown("the leader's answer does not parse".into())),
            Some(Outcome::Refused(why)) => Err(ProposeError::Refused(why.into())),
            Some(Outcome::Unknown(why)) => Err(ProposeError::Unknown(why.into())),
            None => Err(ProposeError::Unknown("the leader's answer is empty".into())),
        }
    }

    /// Waits until this node has applied every write that any node acknowledged before the call.
    /// Returns a committed log entry that is at or after all of those writes.
    pub(crate) async fn linearize(&self) -> Result<LogId, ReadError> {
        // A removed node receives no more log entries, so fail its reads instead of letting them
        // time out.
        tokio::select! {
            biased;
            () = self.leader_watch.removed() => Err(ReadError::Unconfirmed(REMOVED.into())),
            applied = self.apply_read_index() => applied,
        }
    }

    async fn apply_read_index(&self) -> Result<LogId, ReadError> {
        let timeout = self.peers.request_timeout();
        let at = match self.live_leader() {
            Leader::Unknown => return Err(ReadError::NoLeader),
            Leader::Local => self.read_index(timeout).await?,
            Leader::Remote(node, address) => self.ask_read_index(node, &address, timeout).await?,
        };
        let wait = self.raft.wait(Some(timeout));
        let applied = wait.applied_index_at_least(Some(at.index), "a linearizable read");
        match applied.await {
            Ok(now) if now.last_applied >= Some(at) => Ok(at),
            Ok(_) => Err(ReadError::Unconfirmed(
                "this node's log differs from its leader's".into(),
            )),
            Err(_) => Err(ReadError::Unconfirmed(
                "this node did not apply those writes in time".into(),
            )),
        }
    }

    /// Returns the log entry that a read starting now must wait for. Fails unless this node is the
    /// leader, and a majority confirms that within `timeout`.
    pub(crate) async fn read_index(&self, timeout: Duration) -> Result<LogId, ReadError> {
        // A maximum age of zero accepts only answers to heartbeats that are sent after this call.
        let asked = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(timeout);
        match tokio::time::timeout(timeout, self.raft.get_read_log_id(asked)).await {
            Ok(Ok((at, _))) => Ok(*at.log_id()),
            Ok(Err(RaftError::APIError(_))) => Err(ReadError::Unconfirmed(
                "the leader cannot reach a majority of its group".into(),
            )),
            Ok(Err(RaftError::Fatal(_))) => Err(ReadError::Unconfirmed(
                "the leader's Raft group has stopped".into(),
            )),
            Err(_) => Err(ReadError::Unconfirmed(format!(
                "a majority of the group did not answer within {timeout:?}"
            ))),
        }
    }

    async fn ask_read_index(
        &self,
        node: u64,
        address: &str,
        timeout: Duration,
    ) -> Result<LogId, ReadError> {
        let unconfirmed = |status: Status| {
            if is_removal(&status, self.peers.identity().node()) {
                return ReadError::Unconfirmed(REMOVED.into());
            }
            self.peers.on_refused(address, &status);
            if never_sent(&status) {
                self.leader_watch.on_leader_unreachable(node, address);
            }
            ReadError::Unconfirmed("the Raft group's leader did not confirm it".into())
        };
        let mut client = self
            .peers
            .client(address, Traffic::Control)
            .map_err(unconfirmed)?;
        let request = ReadIndexRequest { group: self.group };
        let request = self.peers.identity().attach(request, Some(node));
        match tokio::time::timeout(timeout, client.read_index(request)).await {
            Ok(Ok(reply)) => {
                let at = reply.into_inner().at;
                let at = at.ok_or_else(|| Status::internal("the response has no log id"));
                at.and_then(wire::read_log_id).map_err(unconfirmed)
            }
            Ok(Err(status)) => Err(unconfirmed(status)),
            Err(_) => Err(ReadError::Unconfirmed(format!(
                "the Raft group's leader did not answer within {timeout:?}"
            ))),
        }
    }

    /// Forwards a membership `change` to the leader, which is `node` at `address`.
    pub(crate) async fn change(
        &self,
        node: u64,
        address: &str,
        change: Change,
    ) -> Result<(), Status> {
        let request = ChangeRequest {
            group: self.group,
            change: Some(change),
        };
        let request = self.peers.identity().attach(request, Some(node));
        let mut client = self.peers.client(address, Traffic::Control)?;
        let changed = client.change(request).await;
        changed.map(|_| ()).map_err(|status| {
            let Some(why) = transport_error(&status, " from this node") else {
                return status;
            };
            let leader = format!("the Raft group's leader, node {node} at {address}, {why}");
            match never_sent(&status) {
                true => Status::unavailable(format!("{leader}; try again")),
                false => Status::unknown(format!(
                    "{leader}; the change had already started and may still take effect: check \
                     `ferry cluster status`"
                )),
            }
        })
    }
}
