//! Whether this node still leads, asked anew of a majority: what a linearizable read has
//! to know.
//!
//! openraft has such a check. But it tells by the log's last entry which append was
//! answered, and an append without entries ends where the one before it ended. So an
//! answer of long ago can confirm that this node leads now, and a read would miss what
//! the next leader has written (openraft#2246).
//!
//! One round serves all reads that came before it began.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    stream::{self, FuturesUnordered},
};
use openraft::{
    BasicNode, Membership, Raft,
    raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult},
};
use tokio::sync::Mutex;

use crate::{
    network::{Peers, Traffic, wire},
    state_machine::StateMachine,
    types::{LogId, Types, Vote},
};

type LeaderId = <Types as openraft::RaftTypeConfig>::LeaderId;

/// How long to wait before a node that could not be asked is asked again.
const AGAIN: Duration = Duration::from_millis(50);

/// The rounds of one group.
#[derive(Clone, Default)]
pub(super) struct LeadershipCheck {
    /// How many rounds have begun.
    begun: Arc<AtomicU64>,
    /// The last round that a majority confirmed, and whose lead. Whoever holds the lock
    /// makes the next one.
    confirmed: Arc<Mutex<Option<(u64, LeaderId)>>>,
}

impl LeadershipCheck {
    /// Waits until a majority of the group has said, since this was called, that it
    /// follows the leader of `at`, this node. `false` if a later leader is known.
    pub(super) async fn still_leads(
        &self,
        at: &LogId,
        raft: &Raft<Types, StateMachine>,
        peers: &Peers,
        group: u32,
    ) -> bool {
        let before = self.begun.load(Ordering::SeqCst);
        let mut confirmed = self.confirmed.lock().await;
        if confirmed.is_some_and(|(round, leader)| round > before && leader == at.leader_id) {
            return true;
        }
        let round = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let members = raft.with_raft_state(|state| {
            let members = state.membership_state.effective();
            members.membership().clone()
        });
        let Ok(members) = members.await else {
            return false;
        };
        let leads = ask_majority(at.leader_id, &members, peers, group).await;
        if leads {
            *confirmed = Some((round, at.leader_id));
        }
        leads
    }
}

/// Whether `voters` are a majority, of both sides while the members change.
fn is_majority(voters: &BTreeSet<u64>, members: &Membership<u64, BasicNode>) -> bool {
    let mut sides = members.get_joint_config().iter();
    sides.all(|side| 2 * side.intersection(voters).count() > side.len())
}

async fn ask_majority(
    leader: LeaderId,
    members: &Membership<u64, BasicNode>,
    peers: &Peers,
    group: u32,
) -> bool {
    let mut follow = BTreeSet::from([leader.node_id]);
    let mut answers = FuturesUnordered::new();
    for (node, at) in members.nodes().filter(|(node, _)| **node != leader.node_id) {
        answers.push(follows(leader, *node, &at.addr, peers, group));
    }
    while !is_majority(&follow, members) {
        match answers.next().await {
            Some((node, true)) => follow.insert(node),
            Some((_, false)) | None => return false,
        };
    }
    true
}

/// Asks a node, until it answers, whether it follows the leader.
async fn follows(
    leader: LeaderId,
    node: u64,
    address: &str,
    peers: &Peers,
    group: u32,
) -> (u64, bool) {
    loop {
        if let Some(answer) = append_nothing(leader, node, address, peers, group).await {
            let follows = !matches!(answer, Err(StreamAppendError::HigherVote(_)));
            return (node, follows);
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Sends an append without entries. `None` if there was no answer.
async fn append_nothing(
    leader: LeaderId,
    node: u64,
    address: &str,
    peers: &Peers,
    group: u32,
) -> Option<StreamAppendResult<Types>> {
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(leader.term, leader.node_id),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let mut client = peers.client(address, Traffic::Control).ok()?;
    let appends = stream::iter([wire::append(group, append)]);
    let call = peers.identity().attach(appends, Some(node));
    let answers = client.append_stream(call).await;
    let answers = answers.inspect_err(|status| peers.on_refused(address, status));
    let answer = answers.ok()?.into_inner().message().await.ok()??;
    wire::read_streamed(answer).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::tests::sent::receiver;

    const fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 2 }
    }

    fn members(sides: &[&[u64]]) -> Membership<u64, BasicNode> {
        let sides = sides.iter().map(|side| side.iter().copied().collect());
        let sides: Vec<BTreeSet<u64>> = sides.collect();
        let nodes: BTreeMap<_, _> = (1..=5).map(|node| (node, BasicNode::default())).collect();
        Membership::new(sides, nodes).unwrap()
    }

    #[test]
    fn while_the_members_change_both_sides_have_to_agree() {
        let said = |nodes: &[u64]| nodes.iter().copied().collect();
        let three = members(&[&[1, 2, 3]]);
        assert!(is_majority(&said(&[1, 3]), &three));
        assert!(!is_majority(&said(&[1, 4, 5]), &three));
        let both = members(&[&[1, 2, 3], &[3, 4, 5]]);
        assert!(!is_majority(&said(&[1, 2, 3]), &both));
        assert!(is_majority(&said(&[1, 3, 4]), &both));
    }

    #[tokio::test]
    async fn a_node_that_has_followed_a_later_leader_does_not_confirm_the_one_before() {
        let node = receiver().await;
        let (peers, address) = (&node.peers, &node.address);
        assert_eq!(follows(leader(900), 1, address, peers, 0).await, (1, true));
        assert_eq!(follows(leader(899), 1, address, peers, 0).await, (1, false));
    }
}
