//! Serves the methods of [`Rule`] that only users' own rules need: `align`, `gap`, `is_open`, `spread`
//! and `entries`. No other file calls them. PURE.

use std::time::{Duration, Instant};

use super::{BatchSize, BoundBy, Rule};

/// The state that those methods need, for one class.
#[derive(Debug, Default)]
pub(super) struct Adapter {
    /// No batch leaves before this moment, because of [`Rule::gap`].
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

    /// Spreads the `waiting` entries and those in flight over the rule's width. The batch itself is
    /// among the `batches` in flight.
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
