//! Decides how many entries a batch may hold under the default rule, and at which size it is full
//! and stops waiting for more. PURE (no clock, IO or async).
//!
//! Merging saves a request's *fixed cost*, which is the least (queue-free) latency minus the cost
//! of one call's entries. But each entry makes the batch slower. A batch is therefore full once its
//! entries use up a latency budget, and that budget grows while requests queue.
//!
//! For example, with a least latency of 100 ms and 5 ms an entry, the budget is 12 ms, and a batch
//! is full at 3 entries. A queueing delay of 20 ms adds 40 ms to the budget, which makes it 11
//! entries.

use std::time::Duration;

use super::{GAIN, Little, Phase};
use crate::limit::BoundBy;

/// Latency that a batch's entries may always add, as a fraction of the least latency.
pub(super) const ENTRIES_OF_LEAST: f64 = 0.12;
/// Further latency that a batch's entries may add while requests queue, as a multiple of the
/// queueing delay.
const ENTRIES_OF_QUEUE: f64 = 2.0;
/// Cap on the further latency that entries may add while requests queue, as a multiple of the fixed
/// cost that merging saves.
const ENTRIES_OF_FIXED: f64 = 3.0;
/// Replaces `ENTRIES_OF_FIXED` in front of a quick upstream: entries may add this multiple of the
/// fixed cost while requests queue, up to `QUICK_ENTRIES`.
const QUICK_ENTRIES_OF_FIXED: f64 = 12.0;
/// Cap on the latency that `QUICK_ENTRIES_OF_FIXED` lets entries add, in seconds.
const QUICK_ENTRIES: f64 = 0.03;
/// Latency that a batch's entries may add even without a queue, in seconds, but at most twice the
/// fixed cost that merging saves.
const NEGLIGIBLE_LATENCY: f64 = 0.004;
/// Merging is futile if each further call adds at least this fraction of the least latency.
const FUTILE_OF_LEAST: f64 = 0.6;

/// Cap on the latency of entries that a profile treats as free, at the cost that scouts measure, as
/// a multiple of the target latency. It keeps a burst from being sent as one batch.
const FREE_ENTRIES_OF_TARGET: f64 = 3.0;

impl Little {
    /// Returns the seconds that each further entry adds to a batch, or 0 if the policy claims that
    /// entries are free.
    pub(super) fn per_entry(&self) -> f64 {
        if self.claims.has_free_entries() {
            0.0
        } else {
            self.entry_cost.seconds()
        }
    }

    /// Returns the seconds that each further call adds to a batch.
    pub(super) fn per_call(&self) -> f64 {
        self.per_entry() * self.entry_cost.call_entries()
    }

    /// Returns whether entries cost so much that merging saves the upstream little.
    pub(super) fn is_costly(&self) -> bool {
        self.latency
            .least()
            .is_some_and(|least| self.per_call() >= FUTILE_OF_LEAST * least)
    }

    /// Returns the number of entries at which a batch is full.
    pub(super) fn full_entries(&self) -> u32 {
        let (per_entry, least) = (self.per_entry(), self.latency.least().unwrap_or(0.0));
        if per_entry == 0.0 {
            return u32::MAX;
        }
        if let Some(entries) = self.narrowing.full_entries() {
            return entries;
        }
        let fixed = (least - self.per_call()).max(0.0);
        let if_quick = (QUICK_ENTRIES_OF_FIXED * fixed).min(QUICK_ENTRIES);
        let worthwhile = (ENTRIES_OF_FIXED * fixed).max(if_quick);
        let if_queued = (ENTRIES_OF_QUEUE * self.latency.queued()).max(self.capped * worthwhile);
        let always = (ENTRIES_OF_LEAST * least).max(NEGLIGIBLE_LATENCY.min(2.0 * fixed));
        let budget = always + if_queued.min(worthwhile);
        ((budget / per_entry) as u32).saturating_add(1)
    }

    /// Returns the maximum number of entries in a batch whose callers wait for `timeout`, and the
    /// mechanism that sets this bound.
    pub(super) fn largest_batch(&self, timeout: Option<Duration>) -> (u32, BoundBy) {
        if self.claims.has_cheap_entries() && !self.doubts_profile() {
            return (u32::MAX, BoundBy::Nothing);
        }
        let entry_cost = &self.entry_cost;
        if self.phase == Phase::Cold {
            return (1, BoundBy::FirstCall);
        }
        let mut most = self.full_entries();
        let unexpected = self.unexpected_per_entry();
        if unexpected > 0.0 {
            let further = FREE_ENTRIES_OF_TARGET * self.common_target() / unexpected;
            most = (further.ceil() as u32).saturating_add(entry_cost.call_entries() as u32);
        }
        if entry_cost.is_stale() && (self.is_congested() || self.capped > GAIN) {
            // Allow two calls in a batch. A scout needs a merged batch to find out whether entries
            // have become cheap.
            most = most.max(2 * entry_cost.call_entries() as u32);
        }
        if self.tuning.bounds_growth && !self.claims.has_cheap_entries() {
            let timeout = timeout.map_or(f64::MAX, |timeout| timeout.as_secs_f64());
            let is_probe = entry_cost.needs_probe() && self.scout_from().is_some();
            let least = self.latency.least();
            let in_time = self.growth.most(
                least,
                timeout.min(self.timeout.seconds()),
                entry_cost.call_entries(),
                is_probe,
            );
            if in_time < most {
                return (in_time, BoundBy::Growth);
            }
        }
        (
            most,
            self.narrowing
                .width()
                .map_or(BoundBy::EntryCost, |_| BoundBy::Share),
        )
    }
}
