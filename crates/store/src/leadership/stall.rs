//! Measures how long a group has made no progress although log entries are waiting.
//! `leader_watch.rs` and `silent_members.rs` use this for failures that heartbeats do not show.
//!
//! If the leader's disk hangs, it applies no writes and so answers no callers. But the other nodes
//! keep committing and receiving its heartbeats, so none of them would replace it. Similarly, if
//! too few members accept log entries, nothing is committed although all answer their heartbeats.

use std::time::Duration;

use tokio::time::Instant;

/// Tracks the progress of log entries through one stage: being replicated, committed or applied.
#[derive(Debug, Default)]
pub(super) struct Stall {
    done: Option<u64>,
    /// Since when entries have been waiting without any progress.
    since: Option<Instant>,
}

impl Stall {
    /// Records that the stage has processed the entries up to index `done`, out of those up to
    /// `due`. Returns how long `done` has been behind `due` without changing.
    pub(super) fn observe(
        &mut self,
        done: Option<u64>,
        due: Option<u64>,
        now: Instant,
    ) -> Duration {
        let moves = done != self.done || done >= due;
        self.done = done;
        if moves {
            self.since = None;
            return Duration::ZERO;
        }
        now - *self.since.get_or_insert(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_due_and_not_done_for_long_is_a_stall() {
        let (mut stall, began) = (Stall::default(), Instant::now());
        let mut after = |seconds, done, due| {
            let now = began + Duration::from_secs(seconds);
            stall.observe(Some(done), Some(due), now).as_secs()
        };
        let idle = [after(0, 7, 7), after(9, 7, 7)];
        let slow = [after(10, 7, 9), after(14, 8, 99), after(15, 8, 99)];
        assert_eq!((idle, slow), ([0; 2], [0; 3]));
        assert_eq!([after(17, 8, 120), after(20, 8, 120)], [2, 5]);
        assert_eq!([after(21, 120, 120), after(30, 120, 121)], [0; 2]);
    }
}
