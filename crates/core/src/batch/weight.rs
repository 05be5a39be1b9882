//! What entries weigh: in a batch, in memory, and as a part of a batch. PURE.
//!
//! Methods whose windows differ in size wait in front of one upstream, so the number of
//! waiting entries does not tell how long they take to leave. Instead, each entry counts as
//! the part of a batch that it fills in its own window.

use std::ops::{AddAssign, Sub, SubAssign};

use super::WindowSettings;

/// What a request adds to a batch. A request that is itself a batch counts as the entries in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    /// Entries, at least 1.
    pub entries: u32,
    /// Bytes that it keeps in memory while it waits, beside the payload.
    pub overhead: u32,
    /// Payload bytes.
    pub bytes: usize,
}

/// A full batch, in the unit in which parts of batches are added up. Parts are rounded up,
/// so that the entries of a full window add up to a whole batch.
pub(super) const FULL: u64 = 1 << 32;

/// The parts of a batch that one entry and one byte fill.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scale {
    entry: u64,
    byte: u64,
}

impl Scale {
    pub(super) fn of(window: &WindowSettings) -> Self {
        let max_bytes = u32::try_from(window.max_bytes).unwrap_or(u32::MAX);
        Self {
            entry: part(window.max_entries.get()),
            byte: part(max_bytes.max(1)),
        }
    }

    /// Whether entries like this one fill a window by bytes before they fill
    /// it by count.
    pub(super) const fn is_large(self, weight: Weight) -> bool {
        self.by_bytes(weight) > self.by_count(weight)
    }

    pub(super) fn amount(self, weight: Weight) -> Amount {
        let part = self.by_count(weight).max(self.by_bytes(weight));
        Amount {
            entries: u64::from(weight.entries),
            bytes: weight.bytes as u64 + u64::from(weight.overhead),
            // An entry that is larger than a batch leaves as one batch.
            batches: part.min(FULL),
            flow: 0,
        }
    }

    // Both factors fit 32 bits, so this cannot overflow: no message is larger than 4 GiB.
    const fn by_count(self, weight: Weight) -> u64 {
        self.entry.wrapping_mul(weight.entries as u64)
    }

    const fn by_bytes(self, weight: Weight) -> u64 {
        self.byte.wrapping_mul(weight.bytes as u64)
    }
}

/// `FULL / parts`, rounded up. Every call computes it, and a division of 32 bits costs a
/// third of one of 64 bits, which dividing `FULL` itself would need.
const fn part(parts: u32) -> u64 {
    (u32::MAX / parts) as u64 + 1
}

/// How much waits: one entry, or a whole window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub(super) entries: u64,
    /// Bytes in memory.
    pub(super) bytes: u64,
    /// In units of which [`FULL`] are one batch.
    pub(super) batches: u64,
    /// Whose it is. Sums and differences keep that of their left side.
    pub(super) flow: u8,
}

impl Amount {
    pub(super) const fn of_flow(self, flow: u8) -> Self {
        Self { flow, ..self }
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, more: Self) {
        self.entries += more.entries;
        self.bytes += more.bytes;
        self.batches += more.batches;
    }
}

impl SubAssign for Amount {
    fn sub_assign(&mut self, less: Self) {
        *self = *self - less;
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, less: Self) -> Self {
        Self {
            entries: self.entries - less.entries,
            bytes: self.bytes - less.bytes,
            batches: self.batches - less.batches,
            flow: self.flow,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    fn batches(max_entries: u32, max_bytes: usize, entries: u32, bytes: usize) -> u64 {
        let scale = Scale::of(&WindowSettings {
            max_entries: NonZeroU32::new(max_entries).expect("a test's bound is positive"),
            max_bytes,
            ..WindowSettings::default()
        });
        let weight = Weight {
            entries,
            overhead: 7,
            bytes,
        };
        let amount = scale.amount(weight);
        assert_eq!(amount.bytes, bytes as u64 + 7);
        amount.batches
    }

    #[test]
    fn entries_that_fill_a_window_are_one_batch() {
        assert_eq!(batches(1, 1 << 20, 1, 10), FULL);
        for max in [3, 10, 500, 999_983] {
            let all = batches(max, 1 << 28, 1, 1) * u64::from(max);
            assert_eq!(all / FULL, 1, "of {max}");
        }
        assert_eq!(batches(500, 1 << 20, 1, 1 << 18), FULL / 4, "by bytes");
    }

    #[test]
    fn a_part_is_rounded_up() {
        for parts in [1, 2, 3, 500, 1 << 20, 999_983, (1 << 31) + 1, u32::MAX] {
            assert_eq!(part(parts), FULL.div_ceil(u64::from(parts)), "of {parts}");
        }
    }

    #[test]
    fn what_is_larger_than_a_batch_leaves_as_one() {
        assert_eq!(batches(1, 1, u32::MAX, u32::MAX as usize), FULL);
    }
}
