//! Replaces a leader whose process has died, without waiting for the election timeout. This is one
//! of the [`LeaderWatch`]'s tasks.
//!
//! In openraft, a follower refuses to vote during its leader's *lease*, which each heartbeat
//! renews. Here, a follower that misses two heartbeats connects to the leader's port. If the port
//! is closed, the follower *waives* the lease (ends it early) and asks for pre-votes. Only voters
//! that have also found the port closed grant them, so no node relies on another's finding. Waiving
//! is safe for reads, which never rely on the lease: each waits for a majority to answer a new
//! heartbeat.

use std::sync::atomic::Ordering::Relaxed;

use openraft::{
    Instant as _, async_runtime::watch::WatchReceiver as _, raft::TransferLeaderRequest,
};
use tokio::time::{sleep, timeout};

use super::{Heard, LeaderWatch};
use crate::{leadership::Fence, types::Vote};

/// How many heartbeats a node must miss before it checks the leader's port, and asks whether it was
/// removed.
pub(super) const MISSED_HEARTBEATS: u32 = 2;

/// This node's vote, and when a leader last confirmed it. If two readings are equal, no leader was
/// heard in between.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Contact {
    vote: Vote,
    pub(super) heard: Option<Heard>,
}

impl LeaderWatch {
    /// Returns whether this node has waived its leader's lease, but is hearing from that leader
    /// again. openraft does not renew a waived lease, so the Raft service has to refuse pre-votes
    /// in its place.
    pub(crate) fn upholds_waived_lease(&self) -> bool {
        self.0.upholds_waived_lease.load(Relaxed)
    }

    /// Starts an election whenever the leader is silent and its port is closed. Runs until the
    /// group stops.
    pub(super) async fn replace_crashed(self, group: u32, fence: Fence) -> Option<()> {
        let timing = self.0.timing;
        let suspicious = MISSED_HEARTBEATS * timing.heartbeat;
        let mut waived: Option<Contact> = None;
        loop {
            let contact = self.contact().await?;
            let silence = contact.heard.map_or(timing.election_max, |at| at.elapsed());
            let is_back = waived.is_some_and(|then| then.vote == contact.vote && then != contact);
            self.0
                .upholds_waived_lease
                .store(is_back && silence < timing.election_max / 2, Relaxed);
            // Act only after the missed heartbeats, and before the election timeout. From then on,
            // openraft's own election timer takes over.
            if !(suspicious..timing.election_max).contains(&silence) {
                sleep(suspicious.checked_sub(silence).unwrap_or(suspicious)).await;
                continue;
            }
            if waived != Some(contact)
                && self.is_port_closed(contact.vote).await
                && self.contact().await? == contact
            {
                tracing::info!(
                    group,
                    leader = contact.vote.leader_id.node_id,
                    "the leader is silent and its port is closed, so this node asks for an election"
                );
                waived = Some(contact);
                self.0.upholds_waived_lease.store(false, Relaxed);
                // A leadership transfer to the leader itself ends its lease at this node, and
                // starts no election.
                let transfer =
                    TransferLeaderRequest::new(contact.vote, contact.vote.leader_id.node_id, None);
                _ = self
                    .unless_ended(self.0.raft.handle_transfer_leader(transfer))
                    .await?;
            } else {
                // Give a pending pre-vote time to finish. It takes a round trip, which is less than
                // a heartbeat interval.
                sleep(timing.heartbeat).await;
            }
            // Add jitter. The other voters notice the crash at about the same time, and should not
            // all become candidates at once.
            sleep(timing.heartbeat.mul_f64(fastrand::f64() / 2.0)).await;
            if waived == Some(self.contact().await?) && fence.is_passed() {
                _ = self.unless_ended(self.0.raft.trigger().elect(true)).await?;
            }
        }
    }

    /// Reads the current [`Contact`] from the Raft core, retrying after timeouts. Returns `None`
    /// once the group has stopped.
    pub(super) async fn contact(&self) -> Option<Contact> {
        loop {
            let asked = self.0.raft.with_raft_state(|state| Contact {
                vote: *state.vote_ref(),
                heard: state.vote_last_modified(),
            });
            if let Some(answer) = self.unless_ended(asked).await? {
                return answer.ok();
            }
        }
    }

    /// Awaits a request to the Raft core. Returns `None` if the group has stopped, and `Some(None)`
    /// if the core does not answer within a heartbeat interval.
    async fn unless_ended<T>(&self, asked: impl Future<Output = T>) -> Option<Option<T>> {
        let has_ended = self.0.has_ended.lock().await;
        if *has_ended
            || self
                .0
                .raft
                .metrics()
                .borrow_watched()
                .running_state
                .is_err()
        {
            return None;
        }
        Some(timeout(self.0.timing.heartbeat, asked).await.ok())
    }

    /// Returns whether `vote` names another node as the leader, and nothing listens at that node's
    /// address.
    async fn is_port_closed(&self, vote: Vote) -> bool {
        let address = {
            let metrics = self.0.raft.metrics();
            let now = metrics.borrow_watched();
            let leader = vote.leader_id.node_id;
            let node = now.membership_config.membership().get_node(&leader);
            // Without `cluster_committed`, this node knows the leader only from its stored log, so
            // it has not missed any heartbeat.
            node.filter(|_| vote.committed && leader != now.id && now.cluster_committed.is_some())
                .map(|node| node.addr.clone())
        };
        match address {
            Some(address) => self.0.peers.is_closed(&address).await,
            None => false,
        }
    }
}
