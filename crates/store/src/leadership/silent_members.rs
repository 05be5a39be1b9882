//! Detects *silent* members, which do not answer their leader. The leader watch logs and counts
//! them. Otherwise one node of three could be down for weeks, unnoticed until a second one fails.
//!
//! A voter that answers heartbeats but receives no log entries is silent too. That happens on a
//! network that drops large packets.
//!
//! A leader cannot have heard from a member just after its own election, or just after the member
//! was added. So a member is reported only after it has been observed for the longest election
//! timeout.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::stall::Stall;

/// How long a responsive member may accept no log entries before it is silent, in multiples of the
/// longest election timeout.
const STALLED: u32 = 2;

/// What a leader knows of one member at one poll.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    /// Whether the member has answered within the longest election timeout.
    pub(super) is_responsive: bool,
    /// The index of the last log entry that the member has.
    pub(super) has: Option<u64>,
    /// The index of the last log entry that the member should have. `None` for a learner.
    pub(super) due: Option<u64>,
}

/// A change in a member's state, to be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberEvent {
    Silent(u64),
    Recovered(u64),
}

/// The state of each other member, as the leader sees it. Empty if this node does not lead.
#[derive(Default)]
pub(super) struct SilentMembers(BTreeMap<u64, Heard>);

struct Heard {
    /// When this leader began to observe the member.
    since: Instant,
    is_silent: bool,
    /// Whether the member was responsive at the last poll. It takes two polls in a row to count as
    /// silent, because the first poll after a pause of this node finds every member silent.
    was_responsive: bool,
    log: Stall,
}

impl SilentMembers {
    /// Records one poll of `members`. Returns an event for each member that has become silent or
    /// has recovered.
    pub(super) fn observe(
        &mut self,
        members: &BTreeMap<u64, Seen>,
        now: Instant,
        election_max: Duration,
    ) -> Vec<MemberEvent> {
        self.0.retain(|node, _| members.contains_key(node));
        let events = members.iter().filter_map(|(node, seen)| {
            let heard = self.0.entry(*node).or_insert(Heard {
                since: now,
                is_silent: false,
                was_responsive: false,
                log: Stall::default(),
            });
            let stall = heard.log.observe(seen.has, seen.due, now);
            let is_responsive = seen.is_responsive && stall <= STALLED * election_max;
            let was_responsive = std::mem::replace(&mut heard.was_responsive, is_responsive);
            let is_silent = !is_responsive && !was_responsive && now - heard.since > election_max;
            let was_silent = std::mem::replace(&mut heard.is_silent, is_silent);
            match (was_silent, is_silent) {
                (false, true) => Some(MemberEvent::Silent(*node)),
                (true, false) => Some(MemberEvent::Recovered(*node)),
                _ => None,
            }
        });
        events.collect()
    }

    /// Returns how many members are silent.
    pub(super) fn count(&self) -> usize {
        self.0.values().filter(|heard| heard.is_silent).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION_MAX: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn a_member_that_falls_silent_is_news_once_and_again_when_it_is_back() {
        let (mut silent_members, begun) = (SilentMembers::default(), Instant::now());
        let mut observe = |second, members: &[(u64, bool)]| {
            let seen = |&(node, is_responsive): &(u64, bool)| {
                let seen = Seen {
                    is_responsive,
                    ..Seen::default()
                };
                (node, seen)
            };
            let members = members.iter().map(seen).collect();
            let events =
                silent_members.observe(&members, begun + Duration::from_secs(second), ELECTION_MAX);
            (events, silent_members.count())
        };
        // The leader is new, and has not heard from any member yet.
        assert_eq!(observe(0, &[(2, false), (3, false)]), (vec![], 0));
        assert_eq!(observe(1, &[(2, true), (3, false)]), (vec![], 0));
        assert_eq!(
            observe(3, &[(2, true), (3, false)]),
            (vec![MemberEvent::Silent(3)], 1)
        );
        // Node 4 was just added, so it is not reported yet.
        let added = [(2, true), (3, false), (4, false)];
        assert_eq!(observe(4, &added), (vec![], 1));
        assert_eq!(
            observe(5, &[(2, true), (3, true)]),
            (vec![MemberEvent::Recovered(3)], 0)
        );
        let silent = [(2, false), (3, true)];
        assert_eq!(
            observe(6, &silent),
            (vec![], 0),
            "it may be this node that stood still"
        );
        assert_eq!(observe(7, &silent), (vec![MemberEvent::Silent(2)], 1));
        // This node no longer leads, so no member counts as silent.
        assert_eq!(observe(8, &[]), (vec![], 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_answers_and_takes_none_of_the_log_counts_until_it_does() {
        let (mut silent_members, begun) = (SilentMembers::default(), Instant::now());
        let mut silent_at = |second, has| {
            let seen = Seen {
                is_responsive: true,
                has: Some(has),
                due: Some(9),
            };
            let (members, now) = ([(2, seen)].into(), begun + Duration::from_secs(second));
            silent_members.observe(&members, now, ELECTION_MAX);
            silent_members.count()
        };
        let stalled = [(0, 7), (1, 7), (5, 7), (6, 7), (7, 7), (8, 8)];
        let counts = stalled.map(|(second, has)| silent_at(second, has));
        assert_eq!(counts, [0, 0, 0, 0, 1, 0]);
    }
}
