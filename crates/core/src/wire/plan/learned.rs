//! What the upstream's replies have shown of a method. Whoever scans its calls owns this, and each
//! piece carries it to the reply.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
};

use super::{
    Plan,
    rules::{Clue, Matching},
};
use crate::wire::encoding::ValueType;

/// A reply is meant to fill one part in this many of its bound, since parts vary.
const HEADROOM: usize = 2;
/// After a smaller reply the bound on entries grows by one part in this many, and by at least one.
const GROWTH: u32 = 16;

/// What the upstream's replies have shown of a method.
#[derive(Debug, Default)]
pub struct Learned {
    /// `None` unless replies have parts, whose size bounds that of batches.
    pub(crate) size: Option<LearnedSize>,
    /// Whether parts may come in another order than their entries.
    pub(crate) reorders: AtomicBool,
    /// For how many more replies an entry without a part may have been answered under another key.
    pub(crate) rewrites: AtomicU32,
    /// A bit for each unexplained field that a complete reply has had.
    pub(crate) in_complete: AtomicU64,
    has_shared: AtomicBool,
}

impl Learned {
    /// What is known of a method with this `plan` before its first reply.
    #[must_use]
    pub fn new(plan: &Plan) -> Arc<Self> {
        // A key that is a message, such as a digest, exists so that order need not be kept.
        let is_message = |clue: &Clue| matches!(clue.key.entry.value, ValueType::Message(_));
        let reorders = match &plan.rules.matching {
            Matching::Position(clues) => {
                clues.iter().any(|clue| clue.identifies && is_message(clue))
            }
            Matching::Key(_) | Matching::Index(_) => false,
        };
        Arc::new(Self {
            size: plan.has_parts.then(LearnedSize::default),
            reorders: reorders.into(),
            ..Self::default()
        })
    }

    #[inline]
    pub(crate) fn reorders(&self) -> bool {
        self.reorders.load(Relaxed)
    }

    /// Notes that a caller has got its answer from a batch of several calls.
    pub fn on_shared_answer(&self) {
        if !self.has_shared_answer() {
            self.has_shared.store(true, Relaxed);
        }
    }

    /// Whether any has. Until then, equal answers say nothing about the plan.
    #[must_use]
    pub fn has_shared_answer(&self) -> bool {
        self.has_shared.load(Relaxed)
    }
}

/// How large a batch may be for its reply to be read.
#[derive(Debug)]
pub struct LearnedSize {
    /// The most entries whose reply is likely to fit.
    replied: AtomicU32,
}

impl Default for LearnedSize {
    fn default() -> Self {
        Self {
            replied: AtomicU32::new(u32::MAX),
        }
    }
}

impl LearnedSize {
    /// The most entries of a batch.
    #[must_use]
    pub fn max_entries(&self) -> u32 {
        self.replied.load(Relaxed)
    }

    /// Notes that the reply to `entries`, one for each call, had `bytes`, where `bound` is allowed.
    pub fn on_reply(&self, entries: u32, bytes: usize, bound: usize) {
        self.on_reply_to_calls(entries, entries as usize, bytes, bound);
    }

    /// Notes that the reply to `entries` of this number of `calls` had `bytes`, where `bound` is allowed.
    pub fn on_reply_to_calls(&self, entries: u32, calls: usize, bytes: usize, bound: usize) {
        let each = bytes.div_ceil(entries.max(1) as usize).max(1);
        let fit = u32::try_from(bound / HEADROOM / each).unwrap_or(u32::MAX);
        let before = self.replied.load(Relaxed);
        let of_call = (entries as usize / calls.max(1)).max(1);
        // Only a batch without room for a further call shows that a larger one may fit.
        let grown = match entries as usize + of_call > before as usize {
            true => before.saturating_add((before / GROWTH).max(1)),
            false => before,
        };
        self.replied.store(fit.clamp(1, grown), Relaxed);
    }

    /// Notes that the upstream refused to send the reply to `entries` because of its size.
    pub fn on_too_large(&self, entries: u32) {
        self.replied.fetch_min((entries / 2).max(1), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_parts_bound_the_next_batch_at_once_and_small_ones_lift_the_bound_slowly() {
        let size = LearnedSize::default();
        size.on_reply_to_calls(400, 400, 400 << 10, 64 << 10);
        assert_eq!(size.max_entries(), 32);
        size.on_reply_to_calls(1, 1, 1, 64 << 10);
        assert_eq!(size.max_entries(), 32);
        size.on_reply_to_calls(32, 32, 32, 64 << 10);
        assert_eq!(size.max_entries(), 34);
        size.on_too_large(34);
        assert_eq!(size.max_entries(), 17);
        size.on_reply_to_calls(1, 1, 1 << 20, 64 << 10);
        assert_eq!(size.max_entries(), 1);
    }

    #[test]
    fn the_bound_grows_with_calls_that_cannot_fill_it() {
        let size = LearnedSize::default();
        size.on_too_large(30);
        for _ in 0..5 {
            size.on_reply_to_calls(10, 1, 10, 64 << 10);
        }
        assert_eq!(size.max_entries(), 20);
    }
}
