//! How much room the HTTP/2 machine keeps for the streams of one connection. PURE.
//!
//! Its table grows with the streams that it has at once, by about half a kibibyte each, and never
//! shrinks. Beside the open ones it holds those that ferry has lately reset, to ignore what still
//! comes for them. So a bound on open calls bounds no memory: a client could fill the table of one
//! connection after the other. Only the end of a connection frees its table.
//!
//! The machine does not tell the size, so it is estimated from what goes by.

use std::time::Duration;

/// How long h2 remembers a stream that it has reset, and how many of them for each stream that may
/// be open.
const REMEMBERED: (Duration, usize) = (Duration::from_secs(5), 2);

/// The estimated size of one connection's table, in streams.
#[derive(Debug)]
pub(crate) struct StreamTable {
    size: usize,
    in_use: usize,
    most_remembered: usize,
    /// How many streams had ever been reset: when those that are forgotten by now had been, `since`
    /// ago, and at present.
    resets: [usize; 3],
    since: Duration,
}

impl StreamTable {
    /// The table of a connection on which `max_streams` calls may be open.
    pub(crate) fn new(max_streams: u32) -> Self {
        Self {
            size: 0,
            in_use: 0,
            most_remembered: REMEMBERED.1.saturating_mul(max_streams as usize),
            resets: [0; 3],
            since: Duration::ZERO,
        }
    }

    /// The size to which such a table can grow.
    pub(super) fn largest(max_streams: u32) -> usize {
        (1 + REMEMBERED.1).saturating_mul(max_streams as usize)
    }

    /// Records the number of streams `in_use` now, and the total of ferry's `resets` so far.
    pub(crate) fn observe(&mut self, in_use: usize, resets: usize) {
        (self.in_use, self.resets[2]) = (in_use, resets);
        let remembered = resets.wrapping_sub(self.resets[0]);
        self.size = self.size.max(in_use + remembered.min(self.most_remembered));
    }

    /// At least so much time has passed. A reset counts for up to twice as long as it is remembered.
    pub(crate) fn advance(&mut self, by: Duration) {
        self.since += by;
        if self.since >= REMEMBERED.0 {
            let [_, then, now] = self.resets;
            (self.resets, self.since) = ([then, now, now], Duration::ZERO);
        }
    }

    /// The room that no call uses at present.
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
