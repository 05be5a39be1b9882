//! Tracks which endpoint each method's calls go to, for an `EndpointPicker` whose upstream has
//! leaders.
//!
//! An upstream with several Raft groups has a leader for each, and ferry does not know which method
//! belongs to which group. So when one method gets a new leader, all methods that used the same
//! endpoint move with it. An election then costs one failed call, not one for each method.
//!
//! A method moves alone in two cases, each of which suggests that it belongs to a different group:
//!
//! - The old endpoint was confirmed as another method's leader within [`RECENT`].
//! - The method is moving back, after a failover or another method's leader hint moved it away.
//!
//! If the group is the same after all, each other method learns the new leader from its next call.

use std::time::Duration;

use super::endpoint_picker::RECENT;

/// The maximum number of methods that are tracked. Only methods that write need an entry, and those
/// are few.
const MOST: usize = 100;

/// The endpoint of each method. Endpoints are indices, and times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct MethodEndpoints {
    /// The endpoint for all methods that are not in `known`. These include reads, which any
    /// endpoint answers.
    others: usize,
    known: Vec<Known>,
}

#[derive(Debug)]
struct Known {
    method: Box<str>,
    at: usize,
    /// When `at` was last confirmed as the leader: it accepted a batch, or a response named it.
    led: Option<u64>,
    /// The method's previous endpoint, if `fail_over` moved it together with the others.
    from: Option<usize>,
}

impl MethodEndpoints {
    pub(super) fn at(&self, method: &str) -> usize {
        let mut known = self.known.iter();
        let known = known.find(|known| *known.method == *method);
        known.map_or(self.others, |known| known.at)
    }

    /// Moves all methods that use the endpoint `from` to `to`.
    pub(super) fn fail_over(&mut self, from: usize, to: usize) {
        if self.others == from {
            self.others = to;
        }
        for known in self.known.iter_mut().filter(|known| known.at == from) {
            (known.at, known.led, known.from) = (to, None, Some(from));
        }
    }

    /// Moves `method` to `to`. The other methods at its endpoint move too, unless they seem to
    /// belong to another group.
    pub(super) fn move_method(&mut self, method: &str, to: usize, now: u64) {
        let from = self.at(method);
        let shortly = |led| Duration::from_millis(now.saturating_sub(led)) < RECENT;
        let mut with_it = self.known.iter().filter(|known| known.at == from);
        let moves_alone = with_it.any(|known| match *known.method == *method {
            true => known.from == Some(to),
            false => known.led.is_some_and(shortly),
        });
        match moves_alone {
            true => self.remember(method, to, None),
            false => self.fail_over(from, to),
        }
    }

    /// Records that a response named `to` as the leader of `method`, and moves the method there
    /// with `move_method`.
    pub(super) fn set_leader(&mut self, method: &str, to: usize, now: u64) {
        if self.at(method) != to {
            self.move_method(method, to, now);
        }
        self.remember(method, to, Some(now));
    }

    /// Records that `at` accepted a batch of `method`. Does nothing if the response is so late that
    /// the method has moved elsewhere.
    ///
    /// Untracked methods move to `at` too, unless their current endpoint was recently confirmed as
    /// some method's leader.
    pub(super) fn record_batch(&mut self, method: &str, at: usize, now: u64) {
        if self.at(method) == at {
            let shortly = |led| Duration::from_millis(now.saturating_sub(led)) < RECENT;
            let mut there = self.known.iter().filter(|known| known.at == self.others);
            if !there.any(|known| known.led.is_some_and(shortly)) {
                self.others = at;
            }
            self.remember(method, at, Some(now));
        }
    }

    fn remember(&mut self, method: &str, at: usize, led: Option<u64>) {
        let mut known = self.known.iter_mut();
        if let Some(known) = known.find(|known| *known.method == *method) {
            (known.at, known.led, known.from) = (at, led, None);
            return;
        }
        if self.known.len() == MOST {
            self.known.remove(0);
        }
        let method = method.into();
        self.known.push(Known {
            method,
            at,
            led,
            from: None,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATER: u64 = 60_000;

    #[test]
    fn an_election_is_told_to_one_method_and_moves_all_of_its_group() {
        let (mut methods, mut now) = (MethodEndpoints::default(), 0);
        for (leader, teller) in [
            (1, "Set"),
            (2, "Delete"),
            (0, "Set"),
            (1, "Add"),
            (2, "Delete"),
        ] {
            now += LATER;
            methods.set_leader(teller, leader, now);
            for method in ["Set", "Delete", "Add", "Read"] {
                assert_eq!(methods.at(method), leader, "{method}, told by {teller}");
            }
            methods.record_batch("Set", leader, now);
        }
    }

    #[test]
    fn what_a_method_hears_is_its_own_where_another_was_led_just_now() {
        let mut methods = MethodEndpoints::default();
        methods.set_leader("Set", 1, LATER);
        methods.record_batch("Set", 1, 2 * LATER);
        methods.set_leader("Meta", 0, 2 * LATER + 5);
        let at =
            |methods: &MethodEndpoints| ["Set", "Read", "Meta"].map(|method| methods.at(method));
        assert_eq!(at(&methods), [1, 1, 0]);
        // Each group holds its own elections.
        methods.set_leader("Set", 2, 3 * LATER);
        assert_eq!(at(&methods), [2, 2, 0]);
        methods.set_leader("Meta", 1, 4 * LATER);
        assert_eq!(at(&methods), [2, 2, 1]);
        // A failover moves the methods of all groups.
        methods.fail_over(2, 1);
        assert_eq!(at(&methods), [1, 1, 1]);
    }

    #[test]
    fn methods_of_two_groups_part_for_good_however_seldom_they_are_called() {
        let mut methods = MethodEndpoints::default();
        for round in 1..5 {
            for (n, (method, leader)) in [("Set", 1), ("Meta", 0)].into_iter().enumerate() {
                let refused = methods.at(method) != leader;
                assert!(!refused || round < 3, "{method} in round {round}");
                let now = (2 * round + n as u64) * LATER;
                if refused {
                    methods.set_leader(method, leader, now);
                }
            }
        }
    }

    #[test]
    fn reads_stay_where_they_are_beside_batches_of_two_groups() {
        let mut methods = MethodEndpoints::default();
        methods.set_leader("Set", 1, 0);
        methods.record_batch("Set", 1, 0);
        methods.set_leader("Meta", 0, 1);
        for now in 2..50 {
            methods.record_batch("Set", 1, 2 * now);
            methods.record_batch("Meta", 0, 2 * now + 1);
            assert_eq!(methods.at("Read"), 1);
        }
    }

    #[test]
    fn a_batch_that_is_taken_late_calls_nobody_back() {
        let mut methods = MethodEndpoints::default();
        methods.set_leader("Set", 1, LATER);
        methods.record_batch("Set", 0, LATER + 1);
        assert_eq!(["Set", "Read"].map(|method| methods.at(method)), [1, 1]);
    }

    #[test]
    fn methods_beyond_number_are_not_remembered() {
        let mut methods = MethodEndpoints::default();
        (0..2 * MOST).for_each(|n| methods.set_leader(&n.to_string(), 1, LATER));
        assert_eq!(methods.known.len(), MOST);
    }
}
