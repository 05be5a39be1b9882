//! The loss of a leader: no majority answers it, its disk hangs, or this node no longer hears it.
//!
//! openraft goes on naming such a leader until another node stands for election. Callers
//! that wait for its answer would wait until it is in touch again, which may be never.
//! So the callers that wait for this node as the leader are released, all at once and
//! with an unknown outcome, since what they wrote may be in another node's log. New
//! calls to a leader that is lost are refused at once.

use std::{future::Future, time::Duration};

use tokio::sync::watch;

use super::leader_watch::{LeaderError, POLLS};
use crate::types::{Answer, ProposeError};

/// After this many polls since this node last led, the callers that wait for it as the
/// leader are released. It is one and a half times the longest election timeout.
const GRACE_POLLS: u32 = POLLS * 3 / 2;

/// What the polls of a leader watch have found.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderLoss {
    /// The node that openraft names as the leader, but that leads nobody as far as this
    /// node can tell.
    lost_leader: Option<u64>,
    /// The leader that seemed lost in the last poll alone. After a pause of this node, its first
    /// poll finds every node silent, and only the next one finds those that really are.
    suspected: Option<u64>,
    /// Polls since this node was last seen to lead, while callers may be waiting for it.
    /// It counts polls, not time, because a standstill of this node would use up all the
    /// time at once.
    polls_since_led: Option<u32>,
    /// How often the waiting callers were released.
    releases: u64,
}

impl LeaderLoss {
    pub(super) const fn lost_leader(&self) -> Option<u64> {
        self.lost_leader
    }

    /// How often the waiting callers were released.
    pub(super) const fn releases(&self) -> u64 {
        self.releases
    }

    /// Takes in one more poll of `node`, which found this `leader`. Returns whether
    /// anything changed for callers that wait or arrive.
    pub(super) fn observe(
        &mut self,
        node: u64,
        leader: &Result<u64, LeaderError>,
        election_max: Duration,
    ) -> bool {
        let silent = match leader {
            // A leader that was elected a moment ago was acknowledged by its voters.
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
        // Until then callers go on waiting: the next leader mostly has what was proposed
        // here, and settles it, and a majority whose disks stall for a while answers
        // after that.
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

/// Resolves when callers that wait from now on for this node as the leader are released.
pub(super) fn released(
    loss: &watch::Sender<LeaderLoss>,
) -> impl Future<Output = ()> + Send + 'static + use<> {
    let mut loss = loss.subscribe();
    let before = loss.borrow().releases;
    async move {
        // If the leader watch is gone the group has stopped, and answers its callers itself.
        if loss.wait_for(|now| now.releases != before).await.is_err() {
            std::future::pending().await
        }
    }
}

/// The answer to a write that this node proposed, or an unknown outcome once its
/// callers are `released`. A standalone node leads for good, and passes `None`.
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

    /// What each of these polls tells node 1: which leader it has lost, and how
    /// often waiting callers were released.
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
