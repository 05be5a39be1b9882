//! Whether a group stands still although it has something to do.
//!
//! Callers are answered once the leader has applied their writes. If the leader's disk hangs, the
//! other nodes go on committing and hear its heartbeats, so none of them would take its place. And
//! if too few members take the log, all of them are well by their heartbeats, and nothing is
//! committed.

use std::time::Duration;

use tokio::time::Instant;

/// What is known of one step of the log's entries.
#[derive(Debug, Default)]
pub(super) struct Stall {
    done: Option<u64>,
    /// Since when nothing was done although something was due.
    since: Option<Instant>,
}

impl Stall {
    /// Takes in the indexes up to which entries are `done` and `due`. Returns for how long nothing
    /// was done of what was due.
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
