//! Judges whether a read batch hit a gateway's timeout because of its size. PURE.
//!
//! A timeout that the size does not explain is *stray*, and is taken for a stall of the server.
//! `recover.rs` does not split such a batch, since that would only add requests for a server that
//! is already behind.
//!
//! For example, a batch of 5 entries was answered in 250 ms, which is 50 ms per entry. A timeout
//! after 1 s is then expected for 30 entries (1.5 s of work), but stray for 12 (0.6 s).
//!
//! That estimate fails if entries differ in cost, as cache hits and misses do. So a timeout is never
//! stray if its batch was *overtaken*: the server has answered a later batch, and so has not stalled.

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
    /// The latest time at which an answered batch was sent.
    latest_sent: Option<Instant>,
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
    /// Records the answer to a batch of `entries`, after `took`.
    pub(super) fn on_answer(&mut self, entries: u32, took: Duration, now: Instant) {
        let each = took / entries.max(1);
        if self.best.is_none_or(|best| each < best.each) {
            self.best = Some(Answered { each, took });
        }
        self.stalled = None;
        self.latest_sent = self.latest_sent.max(Some(now - took));
    }

    /// Returns whether the timeout of a batch of `entries`, after `took`, had a cause other than
    /// the batch's size.
    pub(super) fn is_stray(&self, entries: u32, took: Duration, now: Instant) -> bool {
        let should_fit = self
            .best
            .is_some_and(|best| best.is_evidence(took) && best.each < took / entries.max(1));
        !self.is_overtaken(took, now) && (should_fit || self.is_stalled(took, now))
    }

    /// Records the timeout of a batch of `entries`, after `took`.
    ///
    /// Each new stall doubles the estimated time per entry, so that the estimate soon catches up
    /// with a server that has become slower. An overtaken batch discards the estimate, which
    /// would otherwise misjudge the last batch of the same burst.
    pub(super) fn on_timeout(&mut self, entries: u32, took: Duration, now: Instant) {
        if self.is_stalled(took, now) {
            return;
        }
        let is_overtaken = self.is_overtaken(took, now);
        self.best
            .take_if(|best| is_overtaken || !best.is_evidence(took));
        if self.is_stray(entries, took, now)
            && let Some(best) = &mut self.best
        {
            best.each *= 2;
            self.stalled = Some(now);
        }
    }

    fn is_overtaken(&self, took: Duration, now: Instant) -> bool {
        self.latest_sent.is_some_and(|sent| sent > now - took)
    }

    fn is_stalled(&self, timeout: Duration, now: Instant) -> bool {
        self.stalled
            .is_some_and(|since| now < since + timeout * STALL_TIMEOUTS)
    }
}

#[cfg(test)]
mod tests {
    use ferry_layers::clock::now;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const SECOND: Duration = Duration::from_secs(1);

    /// Records an answer that came too long ago to have overtaken any batch.
    fn answered_earlier(time: &mut EntryTime, entries: u32, took: Duration) {
        time.on_answer(entries, took, now() - 2 * SECOND);
    }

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
            answered_earlier(&mut time, 5, 250 * MS);
            assert!(!times_out(&mut time, 30, SECOND, now()));
            assert!(times_out(&mut time, 12, SECOND, now()));
        }
    }

    #[test]
    fn a_stall_explains_the_timeouts_of_larger_batches_for_a_while() {
        let (mut time, began) = (EntryTime::default(), now());
        answered_earlier(&mut time, 5, 250 * MS);
        assert!(times_out(&mut time, 3, SECOND, began));
        assert!(times_out(&mut time, 30, SECOND, began + 3 * SECOND));
        assert!(!times_out(&mut time, 30, SECOND, began + 6 * SECOND));
    }

    #[test]
    fn cache_hits_do_not_make_a_timeout_stray() {
        let mut time = EntryTime::default();
        answered_earlier(&mut time, 25, 2 * MS);
        assert!(!times_out(&mut time, 25, SECOND, now()));
    }

    #[test]
    fn no_timeout_of_a_burst_is_stray_once_a_later_batch_is_answered() {
        let (mut time, began) = (EntryTime::default(), now());
        let ends = |sent_at_ms: u32, took: Duration| began + sent_at_ms * MS + took;
        time.on_answer(15, 300 * MS, ends(1, 300 * MS));
        assert!(!times_out(&mut time, 15, SECOND, ends(0, SECOND)));
        assert!(!times_out(&mut time, 15, SECOND, ends(2, SECOND)));
    }

    #[test]
    fn a_batch_that_queues_behind_an_answered_one_is_stray() {
        let (mut time, began) = (EntryTime::default(), now());
        time.on_answer(15, 600 * MS, began + 600 * MS);
        assert!(times_out(&mut time, 15, SECOND, began + MS + SECOND));
    }

    #[test]
    fn a_server_that_has_become_slower_is_believed() {
        let mut time = EntryTime::default();
        answered_earlier(&mut time, 10, 100 * MS);
        let strays = (0..10).filter(|_| {
            answered_earlier(&mut time, 1, 100 * MS);
            times_out(&mut time, 20, SECOND, now())
        });
        assert_eq!(strays.count(), 3);
    }
}
