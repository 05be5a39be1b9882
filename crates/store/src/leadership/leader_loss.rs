//! Decides when a leader is *lost*: no majority answers it, its disk hangs, or this node no longer
//! hears from it. `leader_watch.rs` reports each of its polls here.
//!
//! openraft keeps naming a lost leader until another node starts an election, so callers could wait
//! for ever. Instead, new calls for a lost leader are refused at once. Callers that are already
//! waiting for this node as the leader are *released* after a grace period: they all get an unknown
//! outcome, since their writes may be in another node's log.

use std::{future::Future, time::Duration};

use tokio::sync::watch;

use super::leader_watch::{LeaderError, POLLS};
use crate::types::{Answer, ProposeError};

/// The grace period, in polls since this node last led. Callers that still wait for it are then
/// released. This is 1.5 times the longest election timeout, or about 3 s by default.
const GRACE_POLLS: u32 = POLLS * 3 / 2;

/// The state of one group's leader, as derived from the leader watch's polls.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderLoss {
    /// The node that openraft names as the leader, if that leader is lost.
    lost_leader: Option<u64>,
    /// The leader that seemed lost in the last poll. It takes two polls in a row to count as lost,
    /// because the first poll after a pause of this node finds every node silent.
    suspected: Option<u64>,
    /// The number of polls since this node was last seen to lead, or `None` if no callers can be
    /// waiting for it. Counts polls instead of time, so that a pause of this node does not use up
    /// the grace period.
    polls_since_led: Option<u32>,
    /// How many times the waiting callers have been released.
    releases: u64,
}

impl LeaderLoss {
    pub(super) const fn lost_leader(&self) -> Option<u64> {
        self.lost_leader
    }

    /// Returns how many times the waiting callers have been released.
    pub(super) const fn releases(&self) -> u64 {
        self.releases
    }

    /// Records one poll, which found `leader`. `node` is this node's number. Returns whether the
    /// lost leader has changed or the waiting callers were released.
    pub(super) fn observe(
        &mut self,
        node: u64,
        leader: &Result<u64, LeaderError>,
        election_max: Duration,
    ) -> bool {
        let silent = match leader {
            // A newly elected leader also reports `NoMajority` until its first heartbeat is
            // answered. Its silence is short, so it is not lost.
            Err(LeaderError::NoMajority(silence)) if *silence > election_max => Some(node),
            Err(LeaderError::Stalled(_)) => Some(node),
            Err(LeaderError::Silent(leader, silence)) if *silence > election_max => Some(*leader),
            _ => None,
        };
        let lost_leader = silent.filter(|_| self.suspected == silent);
        self.suspected = silent;
        let is_new = lost_leader != self.lost_leader;
        self.lost_leader = lost_leader;
        self.polls_since_led = match leader {
            Ok(leader) if *leader == node => Some(0),
            _ => self.polls_since_led.map(|polls| polls + 1),
        };
        // Callers keep waiting during the grace period. The next leader usually has their proposals
        // and decides them, and a majority whose disks stalled briefly still answers.
        let ends = self
            .polls_since_led
            .is_some_and(|polls| polls > GRACE_POLLS);
        if ends {
            self.polls_since_led = None;
            self.releases += 1;
        }
        is_new || ends
    }
}

/// Returns a future that resolves at the next release of the callers that wait for this node as the
/// leader.
pub(super) fn released(
    loss: &watch::Sender<LeaderLoss>,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let mut loss = loss.subscribe();
    let before = loss.borrow().releases;
    async move {
        // If the leader watch is gone, the group has stopped and answers its callers directly.
        if loss.wait_for(|now| now.releases != before).await.is_err() {
            std::future::pending().await
        }
    }
}

/// Waits for the answer to a write that this node proposed, but returns an unknown outcome if
/// `released` resolves first. A standalone node never loses its leadership, and passes `None`.
pub(crate) async fn unless_released(
    released: Option<impl Future<Output = ()>>,
    answered: impl Future<Output = Answer>,
) -> Answer {
    let Some(released) = released else {
        return answered.await;
    };
    tokio::select! {
        biased;
        answer = answered => answer,
        () = released => Err(ProposeError::Unknown(
            "the leader lost its majority or its leadership before it could answer".into(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_MAX: Duration = Duration::from_secs(2);
    const LONG: Duration = Duration::from_secs(3);

    /// Feeds the results in `found` to node 1. Returns the lost leader and the number of releases
    /// after each poll.
    fn polls(found: &[Result<u64, LeaderError>]) -> Vec<(Option<u64>, u64)> {
        let mut loss = LeaderLoss::default();
        let polls = found.iter().map(|leader| {
            loss.observe(1, leader, ELECTION_MAX);
            (loss.lost_leader(), loss.releases)
        });
        polls.collect()
    }

    const RELEASE: usize = GRACE_POLLS as usize + 1;

    #[test]
    fn who_waits_for_a_leader_that_is_alone_is_let_go_once_and_not_for_a_short_stall() {
        let mut found = vec![Ok(1)];
        found.resize(RELEASE + 3, Err(LeaderError::NoMajority(LONG)));
        found.push(Ok(1));
        let told = polls(&found);
        assert_eq!(told[..3], [(None, 0), (None, 0), (Some(1), 0)]);
        assert_eq!(told[RELEASE - 1..=RELEASE], [(Some(1), 0), (Some(1), 1)]);
        assert_eq!(told.last(), Some(&(None, 1)));
    }

    #[test]
    fn a_leader_that_stood_still_or_was_just_elected_is_not_given_up() {
        let (alone, elected) = (
            LeaderError::NoMajority(LONG),
            LeaderError::NoMajority(ELECTION_MAX / 8),
        );
        let told = polls(&[Err(alone), Ok(1), Err(elected.clone()), Err(elected)]);
        assert_eq!(told, [(None, 0); 4]);
    }

    #[test]
    fn who_waits_for_a_node_that_does_not_lead_any_more_has_time_to_hear_of_it_first() {
        let mut found = vec![Ok(1)];
        found.resize(RELEASE + 3, Ok(2));
        let told = polls(&found);
        assert_eq!(told[RELEASE - 1], (None, 0), "{told:?}");
        assert_eq!(told[RELEASE..], [(None, 1); 3]);
    }

    #[test]
    fn a_leader_that_is_silent_is_given_up_until_it_is_heard_or_another_is() {
        let silent = Err(LeaderError::Silent(2, LONG));
        let told = polls(&[Ok(2), silent.clone(), silent, Ok(2)]);
        assert_eq!(told, [(None, 0), (None, 0), (Some(2), 0), (None, 0)]);
    }
}
