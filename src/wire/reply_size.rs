//! Learns how large the parts of a method's replies are, so that batches stay small enough for
//! their replies to be read.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// A reply is meant to fill one part in this many of its bound, since parts vary.
const HEADROOM: usize = 2;
/// After a smaller reply the bound on entries grows by one part in this many, and by at least one.
const GROWTH: u32 = 16;

/// How many entries a batch may have.
#[derive(Debug)]
pub struct ReplySize(AtomicU32);

impl Default for ReplySize {
    fn default() -> Self {
        Self(AtomicU32::new(u32::MAX))
    }
}

impl ReplySize {
    /// The most entries whose reply is likely to fit.
    #[must_use]
    pub fn max_entries(&self) -> u32 {
        self.0.load(Relaxed)
    }

    /// Notes that the reply to `entries` had `bytes`, where `bound` is allowed.
    pub fn on_reply(&self, entries: u32, bytes: usize, bound: usize) {
        let each = bytes.div_ceil(entries.max(1) as usize).max(1);
        let fit = u32::try_from(bound / HEADROOM / each).unwrap_or(u32::MAX);
        let before = self.max_entries();
        // Only a batch that has reached the bound shows that a larger one may fit.
        let grown = match entries >= before {
            true => before.saturating_add((before / GROWTH).max(1)),
            false => before,
        };
        self.0.store(fit.clamp(1, grown), Relaxed);
    }

    /// Notes that the upstream refused to send the reply to `entries` because of its size.
    pub fn on_too_large(&self, entries: u32) {
        self.0.fetch_min((entries / 2).max(1), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_parts_bound_the_next_batch_at_once_and_small_ones_lift_the_bound_slowly() {
        let size = ReplySize::default();
        size.on_reply(400, 400 << 10, 64 << 10);
        assert_eq!(size.max_entries(), 32);
        size.on_reply(1, 1, 64 << 10);
        assert_eq!(size.max_entries(), 32);
        size.on_reply(32, 32, 64 << 10);
        assert_eq!(size.max_entries(), 34);
        size.on_too_large(34);
        assert_eq!(size.max_entries(), 17);
        size.on_reply(1, 1 << 20, 64 << 10);
        assert_eq!(size.max_entries(), 1);
    }
}
