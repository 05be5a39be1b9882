//! Remembers which endpoint the calls of each method go to, for upstreams that have
//! leaders.
//!
//! An upstream with several Raft groups has a leader for each, and nothing says which
//! method belongs to which group. So when one method learns of a new leader, all methods
//! that used the same endpoint move with it: an election then costs one failed call, not
//! one for each method.
//!
//! A method moves alone in two cases, which both show that the groups differ: another
//! method was served by a leader at that endpoint just now, or this method is moving back
//! after another method's leader hint or failover moved it. If the groups do not
//! differ after all, the other methods learn of their leader with their next calls.

use std::time::Duration;

use super::endpoint_picker::RECENT;

/// The most methods to remember. Few methods write.
const MOST: usize = 100;

/// Endpoints by their index. Times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct MethodEndpoints {
    /// Where all methods go of which nothing is known. Reads are such methods: any
    /// endpoint answers them.
    others: usize,
    known: Vec<Known>,
}

#[derive(Debug)]
struct Known {
    method: Box<str>,
    at: usize,
    /// When a batch was last taken there, or an answer last named that endpoint as
    /// leader.
    led: Option<u64>,
    /// Where the method went before another method's news moved it along.
    from: Option<usize>,
}

impl MethodEndpoints {
    pub(super) fn at(&self, method: &str) -> usize {
        let mut known = self.known.iter();
        let known = known.find(|known| *known.method == *method);
        known.map_or(self.others, |known| known.at)
    }

    /// Moves all methods that go to `from` to `to`.
    pub(super) fn fail_over(&mut self, from: usize, to: usize) {
        if self.others == from {
            self.others = to;
        }
        for known in self.known.iter_mut().filter(|known| known.at == from) {
            (known.at, known.led, known.from) = (to, None, Some(from));
        }
    }

    /// Moves `method` to `to`, together with the methods that went to the same
    /// endpoint, unless their groups differ.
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

    /// Records that an answer named `to` as the leader of `method`, and moves the method there with
    /// `move_method`.
    pub(super) fn set_leader(&mut self, method: &str, to: usize, now: u64) {
        if self.at(method) != to {
            self.move_method(method, to, now);
        }
        self.remember(method, to, Some(now));
    }

    /// Records that a batch of `method` was taken at `at`. Methods of which nothing is
    /// known follow it there, unless the answer came so late that the method has moved
    /// on, or other methods have a leader at the endpoint where those go now.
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
        // Each group elects by itself.
        methods.set_leader("Set", 2, 3 * LATER);
        assert_eq!(at(&methods), [2, 2, 0]);
        methods.set_leader("Meta", 1, 4 * LATER);
        assert_eq!(at(&methods), [2, 2, 1]);
        // An endpoint that is gone leads nobody.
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
