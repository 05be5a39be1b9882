//! Measures waiting requests in entries, in bytes of memory, and in fractions of a batch. The
//! windows and the queue's admission control add these measures up. PURE.
//!
//! Methods with different window sizes share one upstream, so the number of waiting entries does
//! not say how long they take to send. Instead, each entry counts as the fraction of a batch that
//! it fills in its own window. For example, with bounds of 500 entries and 1 MiB, a small entry is
//! 1/500 of a batch, and an entry of 256 KiB is a quarter.

use std::ops::{AddAssign, Sub, SubAssign};

use super::WindowSettings;

/// The size that a request adds to a batch. A request that is itself a batch counts as the entries
/// in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    /// The number of entries, at least 1.
    pub entries: u32,
    /// The bytes of memory that the request holds while it waits, beyond its payload.
    pub overhead: u32,
    /// Payload bytes.
    pub bytes: usize,
}

impl Weight {
    /// Returns the weight of one entry that owns no memory.
    pub(super) const fn of<Req>() -> Self {
        Self {
            entries: 1,
            overhead: 0,
            bytes: size_of::<Req>(),
        }
    }
}

/// One full batch, in the fixed-point unit of fractions of a batch. Fractions are rounded up, so
/// that the entries of a full window add up to at least `FULL`.
pub(super) const FULL: u64 = 1 << 32;

/// The fractions of a batch that one entry and one byte fill, in units of `1 / FULL`.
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

    /// Returns whether requests of this `weight` fill a window by bytes before they fill it by
    /// count.
    pub(super) const fn is_large(self, weight: Weight) -> bool {
        self.by_bytes(weight) > self.by_count(weight)
    }

    pub(super) fn amount(self, weight: Weight) -> Amount {
        let part = self.by_count(weight).max(self.by_bytes(weight));
        Amount {
            entries: u64::from(weight.entries),
            bytes: weight.bytes as u64 + u64::from(weight.overhead),
            // A request that exceeds the window's bounds is still sent as one batch.
            batches: part.min(FULL),
            flow: 0,
        }
    }

    // These products cannot overflow: the scale is at most 2^32, and the other factor fits 32 bits,
    // since no message is larger than 4 GiB.
    const fn by_count(self, weight: Weight) -> u64 {
        self.entry.wrapping_mul(weight.entries as u64)
    }

    const fn by_bytes(self, weight: Weight) -> u64 {
        self.byte.wrapping_mul(weight.bytes as u64)
    }
}

/// Returns `FULL / parts`, rounded up. This runs for every request, so it uses a 32-bit division,
/// which costs a third of the 64-bit one that dividing `FULL` itself would need.
const fn part(parts: u32) -> u64 {
    (u32::MAX / parts) as u64 + 1
}

/// The size of one waiting request, or of all requests in a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    pub(super) entries: u64,
    /// Bytes in memory.
    pub(super) bytes: u64,
    /// The fraction of a batch, where [`FULL`] is one batch.
    pub(super) batches: u64,
    /// The flow (`admit/flows.rs`) that the requests belong to. Sums and differences keep the left
    /// operand's flow.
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
