//! Estimates the size of h2's table of streams for one connection, so that ferry can close
//! connections whose tables waste memory. PURE.
//!
//! The table grows by about 512 bytes for each concurrent stream, and never shrinks. Besides the
//! open streams, it holds those that ferry has recently reset, in order to ignore their late
//! frames. A bound on open calls therefore does not bound memory: a client could fill the table of
//! one connection after another. Only closing the connection frees its table.
//!
//! h2 does not report the size, so the estimate is the highest sum of open streams and recent
//! resets so far. After a peak of 80 open streams, a connection with 30 has 50 *spare* slots.

use std::time::Duration;

/// How long h2 remembers a stream that it has reset, and how many such streams it remembers for
/// each stream that may be open.
const REMEMBERED: (Duration, usize) = (Duration::from_secs(5), 2);

/// The estimated size of one connection's table, in streams.
#[derive(Debug)]
pub(crate) struct StreamTable {
    size: usize,
    in_use: usize,
    most_remembered: usize,
    /// The running total of resets at three times: the start of the previous period, the start of
    /// the current period, and now. A period lasts `REMEMBERED.0`.
    resets: [usize; 3],
    /// The age of the current period.
    since: Duration,
}

impl StreamTable {
    /// Creates the estimate for a connection that allows `max_streams` open calls.
    pub(crate) fn new(max_streams: u32) -> Self {
        Self {
            size: 0,
            in_use: 0,
            most_remembered: REMEMBERED.1.saturating_mul(max_streams as usize),
            resets: [0; 3],
            since: Duration::ZERO,
        }
    }

    /// Returns the largest size that the table of such a connection can reach.
    pub(super) fn largest(max_streams: u32) -> usize {
        (1 + REMEMBERED.1).saturating_mul(max_streams as usize)
    }

    /// Records the number of streams `in_use` now, and the total of ferry's `resets` so far.
    pub(crate) fn observe(&mut self, in_use: usize, resets: usize) {
        (self.in_use, self.resets[2]) = (in_use, resets);
        let remembered = resets.wrapping_sub(self.resets[0]);
        self.size = self.size.max(in_use + remembered.min(self.most_remembered));
    }

    /// Records that at least the time `by` has passed. Resets expire by whole periods, so each
    /// counts for up to twice as long as h2 remembers it.
    pub(crate) fn advance(&mut self, by: Duration) {
        self.since += by;
        if self.since >= REMEMBERED.0 {
            let [_, then, now] = self.resets;
            (self.resets, self.since) = ([then, now, now], Duration::ZERO);
        }
    }

    /// Returns the number of slots that no call uses now.
    pub(crate) fn spare(&self) -> usize {
        self.size - self.in_use
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_of_calls_that_have_ended_is_spare_until_others_use_it() {
        let mut table = StreamTable::new(100);
        let spare = [80, 0, 30, 90].map(|in_use| {
            table.observe(in_use, 0);
            table.spare()
        });
        assert_eq!(spare, [0, 80, 50, 0]);
    }

    #[test]
    fn resets_take_room_as_long_as_they_are_remembered_and_no_more_than_there_is() {
        let mut table = StreamTable::new(100);
        for second in 1..=1_000 {
            table.observe(0, 3 * second);
            table.advance(Duration::from_secs(1));
        }
        assert_eq!(table.spare(), 30, "those of ten seconds");
        table.observe(100, 1_000_000);
        table.observe(0, 1_000_000);
        assert_eq!(table.spare(), StreamTable::largest(100));
    }
}
