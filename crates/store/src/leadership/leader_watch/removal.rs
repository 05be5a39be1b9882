//! Detects that this node was removed from its group. This is one of the [`LeaderWatch`]'s tasks.
//!
//! A leader simply stops calling a node that it has removed, often before that node has received
//! the log entry with its removal. So a node that misses heartbeats asks the members that it knows.
//! It asks with a pre-vote, because that changes no state, and because older versions also answer a
//! removed node's pre-vote with the removal error.

use std::future::ready;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver as _, raft::VoteRequest};
use tokio::time::{sleep, timeout};

use super::{LeaderError, LeaderWatch, crash::MISSED_HEARTBEATS};
use crate::{
    leadership::membership_state::is_removal,
    network::{Traffic, wire},
    types::{Types, Vote},
};

impl LeaderWatch {
    /// Resolves once this node knows that it was removed.
    pub(crate) async fn removed(&self) {
        let mut is_removed = self.0.is_removed.subscribe();
        // This cannot fail, since `self` holds the sender.
        is_removed.wait_for(|is_removed| *is_removed).await.ok();
    }

    /// Asks the members whenever this node misses heartbeats, and updates `is_removed`. Runs until
    /// the group stops.
    pub(super) async fn detect_removal(self, group: u32) -> Option<()> {
        let timing = self.0.timing;
        let suspicious = MISSED_HEARTBEATS * timing.heartbeat;
        loop {
            let contact = self.contact().await?;
            let silence = contact.heard.map_or(suspicious, |at| at.elapsed());
            if silence < suspicious {
                sleep(suspicious.saturating_sub(silence)).await;
            } else if self.leader() == Ok(*self.0.raft.node_id()) {
                sleep(suspicious).await;
            } else if self.ask_members(group).await && self.contact().await? == contact {
                tracing::warn!(group, "the Raft group {}", LeaderError::Removed);
                self.0.is_removed.send_replace(true);
                // The removal holds until a leader calls again, which happens if the node is added
                // back.
                while self.contact().await? == contact {
                    sleep(timing.heartbeat).await;
                }
                self.0.is_removed.send_replace(false);
            } else {
                // The pause grows with the silence, up to the shortest election timeout.
                sleep(silence.min(timing.election_min)).await;
            }
        }
    }

    /// Returns whether any member reports that this node was removed.
    async fn ask_members(&self, group: u32) -> bool {
        let now = self.0.raft.metrics().borrow_watched().clone();
        let members = &now.membership_config;
        // Send the log id of the membership that lists this node. A member reports a removal only
        // if its own membership is later, so a lagging member cannot mistake a new node for a
        // removed one.
        let member_at = members
            .membership()
            .get_node(&now.id)
            .and(*members.log_id());
        let question = VoteRequest::<Types>::new(Vote::new(now.current_term, now.id), member_at);
        let answers = FuturesUnordered::new();
        for (node, at) in members.nodes() {
            if *node != now.id {
                answers.push(self.ask_member(*node, &at.addr, group, &question));
            }
        }
        timeout(self.0.timing.election_min, answers.any(ready))
            .await
            .unwrap_or(false)
    }

    async fn ask_member(
        &self,
        node: u64,
        address: &str,
        group: u32,
        question: &VoteRequest<Types>,
    ) -> bool {
        let Ok(mut client) = self.0.peers.client(address, Traffic::Control) else {
            return false;
        };
        let identity = self.0.peers.identity();
        let request = identity.attach(wire::vote_request(group, question), Some(node));
        let answer = client.pre_vote(request).await;
        answer.is_err_and(|status| is_removal(&status, identity.node()))
    }
}
