//! Tells a read batch that outlasted a gateway for its size from one that met a stall. PURE.
//!
//! Splitting the second kind only adds requests for a server that is already behind.

use std::time::{Duration, Instant};

/// A stall without any answer explains further timeouts for this many times the gateway's timeout.
const STALL_TIMEOUTS: u32 = 5;

/// Answers this many times quicker than the timeout say nothing: they may be cache hits, and such a server has room for halves.
const QUICK: u32 = 10;

/// What the answered batches of a method say about its timeouts.
#[derive(Debug, Default)]
pub(super) struct EntryTime {
    /// The one that took the least time for each entry.
    best: Option<Answered>,
    /// When a stray timeout came, unless an answer has followed. Batches grow in a stall, so their size misleads.
    stalled: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Answered {
    each: Duration,
    took: Duration,
}

impl EntryTime {
    pub(super) fn on_answer(&mut self, entries: u32, took: Duration) {
        let each = took / entries.max(1);
        if self.best.is_none_or(|best| each < best.each) {
            self.best = Some(Answered { each, took });
        }
        self.stalled = None;
    }

    /// Whether something else than its size made a batch of `entries` time out, which `took` this long.
    /// Each new stall doubles the time of an entry, so that a server which has become slower is soon believed.
    pub(super) fn is_stray(&mut self, entries: u32, took: Duration, now: Instant) -> bool {
        if self
            .stalled
            .is_some_and(|since| now < since + took * STALL_TIMEOUTS)
        {
            return true;
        }
        self.best.take_if(|best| best.took * QUICK < took);
        let Some(best) = self
            .best
            .as_mut()
            .filter(|best| best.each < took / entries.max(1))
        else {
            return false;
        };
        best.each *= 2;
        self.stalled = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::clock::now;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timeout_is_stray_only_if_answers_leave_no_room_for_it() {
        let mut time = EntryTime::default();
        assert!(!time.is_stray(2, SECOND, now()));
        for _ in 0..10 {
            time.on_answer(5, 250 * MS);
            assert!(!time.is_stray(30, SECOND, now()));
            assert!(time.is_stray(12, SECOND, now()));
        }
    }

    #[test]
    fn a_stall_explains_the_timeouts_of_larger_batches_for_a_while() {
        let (mut time, began) = (EntryTime::default(), now());
        time.on_answer(5, 250 * MS);
        assert!(time.is_stray(3, SECOND, began));
        assert!(time.is_stray(30, SECOND, began + 3 * SECOND));
        assert!(!time.is_stray(30, SECOND, began + 6 * SECOND));
    }

    #[test]
    fn cache_hits_do_not_make_a_timeout_stray() {
        let mut time = EntryTime::default();
        time.on_answer(25, 2 * MS);
        assert!(!time.is_stray(25, SECOND, now()));
    }

    #[test]
    fn a_server_that_has_become_slower_is_believed() {
        let mut time = EntryTime::default();
        time.on_answer(10, 100 * MS);
        let strays = (0..10).filter(|_| {
            time.on_answer(1, 100 * MS);
            time.is_stray(20, SECOND, now())
        });
        assert_eq!(strays.count(), 3);
    }
}
