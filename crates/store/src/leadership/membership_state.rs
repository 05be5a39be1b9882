//! What openraft reports of a group's members: who belongs to it, who answers,
//! and whether a change of them was left half done.

use std::{collections::BTreeSet, time::Duration};

use openraft::{
    ChangeMembers, Instant as _, Raft, ServerState, async_runtime::watch::WatchReceiver as _,
    errors::RaftError, metrics::RaftMetrics, raft::VoteRequest,
};
use tokio::time::Instant;
use tonic::Status;

use crate::{
    state_machine::StateMachine,
    types::{LogId, Types, Vote},
};

/// A learner may become a voter when it lacks at most this many log entries: a
/// fraction of a second's worth.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// How a node belongs to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberRole {
    Voter,
    /// A voter until a change that has begun is complete.
    OutgoingVoter,
    Learner,
    NonMember,
}

/// The members of a group. In the middle of a change, those it will have
/// afterwards.
pub(crate) struct MembershipState {
    pub(crate) voters: BTreeSet<u64>,
    outgoing: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    pub(crate) is_joint: bool,
}

impl MembershipState {
    pub(crate) fn of(now: &RaftMetrics<Types>) -> Self {
        let members = now.membership_config.membership();
        let configs = members.get_joint_config();
        let voters = configs.last().cloned().unwrap_or_default();
        let all: BTreeSet<u64> = members.voter_ids().collect();
        let nodes: BTreeSet<u64> = members.nodes().map(|(node, _)| *node).collect();
        Self {
            outgoing: &all - &voters,
            learners: &nodes - &all,
            voters,
            is_joint: configs.len() > 1,
        }
    }

    pub(crate) fn role(&self, node: u64) -> MemberRole {
        if self.voters.contains(&node) {
            MemberRole::Voter
        } else if self.outgoing.contains(&node) {
            MemberRole::OutgoingVoter
        } else if self.learners.contains(&node) {
            MemberRole::Learner
        } else {
            MemberRole::NonMember
        }
    }
}

/// A change of voters whose leader was lost between its two log entries. The
/// group then has two sets of voters and needs a majority of both, and nobody
/// completes the change.
#[derive(Default)]
pub(super) struct InterruptedChange(Option<(Option<LogId>, Instant)>);

impl InterruptedChange {
    /// As the leader, completes a change that has stood half done for longer
    /// than `election_max`: nobody is working on it any more.
    pub(super) fn finish(&mut self, raft: &Raft<Types, StateMachine>, election_max: Duration) {
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        let state = MembershipState::of(&now);
        if !state.is_joint || !leads(&now) || !is_committed(&now) {
            self.0 = None;
            return;
        }
        let seen = *now.membership_config.log_id();
        match self.0 {
            Some((known, since)) if known == seen => {
                if since.elapsed() <= election_max {
                    return;
                }
            }
            _ => {
                self.0 = Some((seen, Instant::now()));
                return;
            }
        }
        self.0 = None;
        let raft = raft.clone();
        tokio::spawn(async move {
            tracing::info!(voters=?state.voters,"finishing an interrupted membership change");
            let change = ChangeMembers::ReplaceAllVoters(state.voters);
            if let Err(error) = raft.change_membership(change, false).await {
                tracing::warn!("an interrupted membership change cannot be finished yet: {error}");
            }
        });
    }
}

pub(crate) fn leads(now: &RaftMetrics<Types>) -> bool {
    now.state == ServerState::Leader && now.current_leader == Some(now.id)
}

/// Ends this node's term, if it leads, by a vote for `node`. Then the group elects a leader.
pub(crate) async fn end_term(
    raft: &Raft<Types, StateMachine>,
    node: u64,
) -> Result<(), RaftError<Types>> {
    let last_log = raft.data_metrics().borrow_watched().last_log;
    let own = {
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        if !leads(&now) {
            return Ok(());
        }
        now.vote
    };
    // This is the request that `node` would send.
    let mut request = VoteRequest::<Types>::new(Vote::new(own.leader_id.term + 1, node), last_log);
    request.leadership_transfer_from = Some(own);
    raft.vote(request).await.map(|_| ())
}

/// Whether the current members are committed.
pub(crate) fn is_committed(now: &RaftMetrics<Types>) -> bool {
    now.membership_config.log_id() == now.committed_membership_config.log_id()
}

/// Whether a candidate whose log ends at `last` has missed its own removal.
pub(crate) fn was_removed(now: &RaftMetrics<Types>, node: u64, last: Option<LogId>) -> bool {
    let members = &now.membership_config;
    is_committed(now) && members.membership().get_node(&node).is_none() && last < *members.log_id()
}

/// The refusal of a removed node's call. Its text is part of the protocol, since older nodes send
/// nothing else that distinguishes it.
pub(crate) fn removal(node: u64) -> Status {
    Status::failed_precondition(format!(
        "node {node} was removed from this cluster; stop it, or add it again with `ferry cluster add`"
    ))
}

/// Whether `status` is the [`removal`] of `node`.
pub(super) fn is_removal(status: &Status, node: u64) -> bool {
    let removal = removal(node);
    status.code() == removal.code() && status.message() == removal.message()
}

/// Whether a node is this leader, or has answered it within the time `lately`.
pub(crate) fn is_responsive(now: &RaftMetrics<Types>, node: u64, lately: Duration) -> bool {
    let heard = now.heartbeat.as_ref().and_then(|all| all.get(&node));
    let heard = heard.copied().flatten();
    node == now.id || heard.is_some_and(|heard| heard.into_inner().elapsed() <= lately)
}

/// The other voters that answer and have all log entries or nearly all, the most
/// complete first. `None` if this node does not lead the group, or is the only
/// voter.
pub(crate) fn transfer_targets(now: &RaftMetrics<Types>, lately: Duration) -> Option<Vec<u64>> {
    let mut voters = MembershipState::of(now).voters;
    voters.remove(&now.id);
    if !leads(now) || voters.is_empty() {
        return None;
    }
    let mut targets = Vec::from_iter(voters);
    targets.retain(|voter| is_responsive(now, *voter, lately) && has_caught_up(now, *voter));
    targets.sort_by_key(|voter| lag(now, *voter));
    Some(targets)
}

/// Whether a node has all log entries or nearly all. One that has confirmed none may still wait for
/// a snapshot, however short the log is.
pub(crate) fn has_caught_up(now: &RaftMetrics<Types>, node: u64) -> bool {
    let replication = now.replication.as_ref();
    let has_any = replication.is_some_and(|all| matches!(all.get(&node), Some(Some(_))));
    has_any && lag(now, node) <= CAUGHT_UP_ENTRIES
}

/// How many log entries a node lacks, as far as this leader knows.
pub(crate) fn lag(now: &RaftMetrics<Types>, node: u64) -> u64 {
    let matched = now.replication.as_ref().and_then(|all| all.get(&node));
    let matched = matched.copied().flatten().map_or(0, |id| id.index + 1);
    let next = now.last_log_index.map_or(0, |last| last + 1);
    next.saturating_sub(matched)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn who_still_waits_for_a_snapshot_has_not_caught_up_however_short_the_log_is() {
        let mut now = RaftMetrics::new_initial(1);
        now.last_log_index = Some(4);
        let after = |matched: Option<u64>| {
            let matched =
                matched.map(|index| LogId::new(Vote::new_committed(1, 1).leader_id, index));
            let mut now = now.clone();
            now.replication = Some(BTreeMap::from([(2, matched)]));
            has_caught_up(&now, 2)
        };
        assert_eq!([None, Some(3)].map(after), [false, true]);
    }
}
