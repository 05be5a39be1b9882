//! Reads the state of a group's members from openraft's metrics: their roles, whether they answer,
//! and how far they lag. Also finishes interrupted membership changes, and ends a leader's term.
//! `group/membership.rs` and the leader watch use this.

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

/// A node has caught up if it lacks at most this many log entries, which take a fraction of a
/// second to replicate. Only then may it become a voter or be offered leadership.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// A node's role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberRole {
    Voter,
    /// A voter that an unfinished membership change is removing.
    OutgoingVoter,
    Learner,
    NonMember,
}

/// The members of a group. During a change of voters (`is_joint`), `voters` is the set after the
/// change, and `outgoing` holds the voters that it removes.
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

/// Detects a change of voters whose leader was lost between the change's two log entries. The group
/// then stays in a joint configuration, which needs a majority of both sets of voters, and no node
/// completes the change.
///
/// Holds the log id of the joint configuration, and when this leader first saw it committed.
#[derive(Default)]
pub(super) struct InterruptedChange(Option<(Option<LogId>, Instant)>);

impl InterruptedChange {
    /// If this node leads, completes a change that has been half done for longer than
    /// `election_max`. No request is still working on it by then.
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

/// Ends this node's term if it is the leader, by voting for `node` in the next term. The group then
/// elects a new leader.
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
    // Build the vote request that `node` would send after a leadership transfer.
    let mut request = VoteRequest::<Types>::new(Vote::new(own.leader_id.term + 1, node), last_log);
    request.leadership_transfer_from = Some(own);
    raft.vote(request).await.map(|_| ())
}

/// Returns whether the current membership is committed.
pub(crate) fn is_committed(now: &RaftMetrics<Types>) -> bool {
    now.membership_config.log_id() == now.committed_membership_config.log_id()
}

/// Returns whether the candidate `node`, whose log ends at `last`, was removed and has missed the
/// log entry that says so.
pub(crate) fn was_removed(now: &RaftMetrics<Types>, node: u64, last: Option<LogId>) -> bool {
    let members = &now.membership_config;
    is_committed(now) && members.membership().get_node(&node).is_none() && last < *members.log_id()
}

/// Returns the error for a call from a removed node. Its text is part of the protocol, since older
/// nodes send nothing else that identifies this error.
pub(crate) fn removal(node: u64) -> Status {
    Status::failed_precondition(format!(
        "node {node} was removed from this cluster; stop it, or add it again with `ferry cluster add`"
    ))
}

/// Returns whether `status` is the [`removal`] error for `node`.
pub(super) fn is_removal(status: &Status, node: u64) -> bool {
    let removal = removal(node);
    status.code() == removal.code() && status.message() == removal.message()
}

/// Returns whether `node` is this leader, or has answered it within the last `lately`.
pub(crate) fn is_responsive(now: &RaftMetrics<Types>, node: u64, lately: Duration) -> bool {
    let heard = now.heartbeat.as_ref().and_then(|all| all.get(&node));
    let heard = heard.copied().flatten();
    node == now.id || heard.is_some_and(|heard| heard.into_inner().elapsed() <= lately)
}

/// Returns the other voters that are responsive and have caught up, with the smallest lag first.
/// Returns `None` if this node does not lead the group, or is the only voter.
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

/// Returns whether `node` lacks at most [`CAUGHT_UP_ENTRIES`] log entries, and has acknowledged at
/// least one. A node that has acknowledged none may still be waiting for a snapshot, however short
/// the log is.
pub(crate) fn has_caught_up(now: &RaftMetrics<Types>, node: u64) -> bool {
    let replication = now.replication.as_ref();
    let has_any = replication.is_some_and(|all| matches!(all.get(&node), Some(Some(_))));
    has_any && lag(now, node) <= CAUGHT_UP_ENTRIES
}

/// Returns how many log entries `node` lacks, as far as this leader knows.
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
