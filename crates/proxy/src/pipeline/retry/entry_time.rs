//! Judges whether a read batch hit a gateway's timeout because of its size. PURE.
//!
//! A timeout that the size does not explain is *stray*, and is taken for a stall of the server.
//! `recover.rs` does not split such a batch, since that would only add requests for a server that
//! is already behind.
//!
//! For example, a batch of 5 entries was answered in 250 ms, which is 50 ms per entry. A timeout
//! after 1 s is then expected for 30 entries (1.5 s of work), but stray for 12 (0.6 s).

use std::time::{Duration, Instant};

/// After a stray timeout, further timeouts are stray too for this multiple of the gateway's
/// timeout, or until a batch is answered.
const STALL_TIMEOUTS: u32 = 5;

/// An answer is discarded as evidence if the timeout is more than this multiple of its latency. It
/// may have been a cache hit, and a server that really is so fast has capacity for the halves.
const QUICK: u32 = 10;

/// The time per entry of one method's answered batches, by which its timeouts are judged.
#[derive(Debug, Default)]
pub(super) struct EntryTime {
    /// The answered batch with the lowest time per entry.
    best: Option<Answered>,
    /// When the current stall began, or `None` if a batch has been answered since. Batches grow
    /// during a stall, so their size would wrongly explain their timeouts.
    stalled: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Answered {
    each: Duration,
    took: Duration,
}

impl Answered {
    fn is_evidence(self, timeout: Duration) -> bool {
        self.took * QUICK >= timeout
    }
}

impl EntryTime {
    pub(super) fn on_answer(&mut self, entries: u32, took: Duration) {
        let each = took / entries.max(1);
        if self.best.is_none_or(|best| each < best.each) {
            self.best = Some(Answered { each, took });
        }
        self.stalled = None;
    }

    /// Returns whether the timeout of a batch of `entries`, after `took`, had a cause other than
    /// the batch's size.
    pub(super) fn is_stray(&self, entries: u32, took: Duration, now: Instant) -> bool {
        self.is_stalled(took, now)
            || self
                .best
                .is_some_and(|best| best.is_evidence(took) && best.each < took / entries.max(1))
    }

    /// Records the timeout of a batch of `entries`, after `took`.
    ///
    /// Each new stall doubles the estimated time per entry, so that the estimate soon catches up
    /// with a server that has become slower.
    pub(super) fn on_timeout(&mut self, entries: u32, took: Duration, now: Instant) {
        if self.is_stalled(took, now) {
            return;
        }
        self.best.take_if(|best| !best.is_evidence(took));
        if self.is_stray(entries, took, now)
            && let Some(best) = &mut self.best
        {
            best.each *= 2;
            self.stalled = Some(now);
        }
    }

    fn is_stalled(&self, timeout: Duration, now: Instant) -> bool {
        self.stalled
            .is_some_and(|since| now < since + timeout * STALL_TIMEOUTS)
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::internal::now;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// Records a timeout, and returns whether it was stray.
    fn times_out(time: &mut EntryTime, entries: u32, took: Duration, now: Instant) -> bool {
        let is_stray = time.is_stray(entries, took, now);
        time.on_timeout(entries, took, now);
        is_stray
    }

    #[test]
    fn a_timeout_is_stray_only_if_answers_leave_no_room_for_it() {
        let mut time = EntryTime::default();
        assert!(!times_out(&mut time, 2, SECOND, now()));
        for _ in 0..10 {
            time.on_answer(5, 250 * MS);
            assert!(!times_out(&mut time, 30, SECOND, now()));
            assert!(times_out(&mut time, 12, SECOND, now()));
        }
    }

    #[test]
    fn a_stall_explains_the_timeouts_of_larger_batches_for_a_while() {
        let (mut time, began) = (EntryTime::default(), now());
        time.on_answer(5, 250 * MS);
        assert!(times_out(&mut time, 3, SECOND, began));
        assert!(times_out(&mut time, 30, SECOND, began + 3 * SECOND));
        assert!(!times_out(&mut time, 30, SECOND, began + 6 * SECOND));
    }

    #[test]
    fn cache_hits_do_not_make_a_timeout_stray() {
        let mut time = EntryTime::default();
        time.on_answer(25, 2 * MS);
        assert!(!times_out(&mut time, 25, SECOND, now()));
    }

    #[test]
    fn a_server_that_has_become_slower_is_believed() {
        let mut time = EntryTime::default();
        time.on_answer(10, 100 * MS);
        let strays = (0..10).filter(|_| {
            time.on_answer(1, 100 * MS);
            times_out(&mut time, 20, SECOND, now())
        });
        assert_eq!(strays.count(), 3);
    }
}
