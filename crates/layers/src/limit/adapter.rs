//! Implements the limiter's side of the [`Rule`] methods that only user-defined rules need:
//! `align`, `gap`, `is_open`, `spread` and `entries`. The limiter calls them only through this
//! file. PURE.

use std::time::{Duration, Instant};

use super::{BatchSize, BoundBy, Rule};

/// The state that `Rule::gap` and `Rule::spread` need, for one class.
#[derive(Debug, Default)]
pub(super) struct Adapter {
    /// No batch is sent before this time, because of [`Rule::gap`].
    pub(super) gap_until: Option<Instant>,
    entries_in_flight: u64,
}

pub(super) fn align(rule: &mut dyn Rule, origin: Instant) {
    rule.align(origin);
}

pub(super) fn is_open(rule: &dyn Rule) -> bool {
    rule.is_open()
}

pub(super) fn spreads(rule: &dyn Rule) -> bool {
    rule.spread().is_some()
}

impl Adapter {
    pub(super) fn on_sent(
        &mut self,
        rule: &dyn Rule,
        now: Instant,
        entries: u32,
        is_unmerged: bool,
    ) {
        self.entries_in_flight += u64::from(entries);
        self.gap_until = match rule.gap() {
            Some(gap) if !is_unmerged => now.checked_add(gap),
            _ => None,
        };
    }

    pub(super) fn on_ended(&mut self, entries: u32) {
        self.entries_in_flight -= u64::from(entries);
    }

    /// Returns the size of the next batch, or `None` if the rule does not spread entries. The
    /// `waiting` entries and those in flight are divided evenly over the rule's width, which is a
    /// number of batches. `batches` is the number in flight, including this one.
    ///
    /// For example, with a width of 4, 100 entries waiting and one other batch of 20 in flight, the
    /// share is 120 / 4 = 30 entries.
    pub(super) fn batch_size(
        &self,
        rule: &dyn Rule,
        batches: u32,
        waiting: u64,
        timeout: Option<Duration>,
    ) -> Option<BatchSize> {
        let width = (rule.spread()? as u64).max(1);
        let free = width.saturating_sub(batches.into()) + 1;
        let share = (waiting + self.entries_in_flight)
            .div_ceil(width)
            .min(waiting.div_ceil(free));
        let (cheap, most) = rule.entries(timeout).into_inner();
        Some(BatchSize {
            share: Some(u32::try_from(share).unwrap_or(u32::MAX).max(cheap)),
            most,
            bound_by: BoundBy::Growth,
            linger: None,
        })
    }
}
