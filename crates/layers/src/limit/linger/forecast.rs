//! Predicts a batch's latency from its size, so that `LingerBound` can decide whether to split the
//! batch. All times are in seconds. PURE (no clock, IO or async).
//!
//! The model is a single call's latency plus a cost for each further entry. That cost is zero
//! unless a profile or replies show otherwise.
//!
//! For example, one entry took 100 ms and 11 entries took 400 ms. Allowing for noise, an entry
//! costs between (400 − 1.5 × 100) / 10 = 25 ms and (1.5 × 400 − 100) / 10 = 50 ms. The value
//! nearest to the assumed zero is 25 ms, so 21 entries are predicted to take 600 ms.

use super::Success;
use crate::limit::Profile;

/// The factor by which two latencies may differ through noise alone.
const SCATTER: f64 = 1.5;
/// Minimum size at which a slow batch always counts as evidence of costly entries. A smaller batch
/// may have met a hiccup or a cold server, so it counts only if its latency is at most proportional
/// to its size.
pub(super) const MIN_CONCLUSIVE_ENTRIES: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Forecast {
    /// The latency assumed for a single call, until a batch has succeeded.
    assumed_single: f64,
    /// The latency that each further entry is assumed to add, unless `span` contradicts it.
    assumed_cost: f64,
    /// The smallest and the largest batch that have succeeded; of equal sizes, the latest.
    span: Option<[Success; 2]>,
}

impl Forecast {
    /// Creates a forecast without replies, which assumes that every entry takes `per_entry`.
    pub(super) const fn proportional(per_entry: f64) -> Self {
        Self {
            assumed_single: per_entry,
            assumed_cost: per_entry,
            span: None,
        }
    }

    /// Replaces the assumptions with those of `profile`.
    pub(super) fn expect(&mut self, profile: Option<Profile>) {
        self.assumed_single = profile.map_or(0.0, |profile| profile.latency().as_secs_f64());
        self.assumed_cost = profile.map_or(0.0, Profile::entry_seconds);
    }

    /// Raises the assumed cost of an entry to at least `cost`.
    pub(super) const fn suspect(&mut self, cost: f64) {
        self.assumed_cost = self.assumed_cost.max(cost);
    }

    pub(super) fn learn(&mut self, batch: Success) {
        let [small, large] = self.span.get_or_insert([batch; 2]);
        if batch.entries <= small.entries {
            *small = batch;
        }
        if batch.entries >= large.entries {
            *large = batch;
        }
    }

    /// Returns the predicted latency of a batch with this number of `entries`.
    pub(super) fn latency(&self, entries: u32) -> f64 {
        let cost = self.entry_cost();
        let further = |entries: u32| cost * f64::from(entries.saturating_sub(1));
        let single = match self.span {
            Some([small, _]) => (small.rtt - further(small.entries)).max(0.0),
            None => self.assumed_single,
        };
        single + further(entries)
    }

    /// Returns the assumed cost of an entry, clamped to the range that the replies in `span` allow.
    fn entry_cost(&self) -> f64 {
        match self.span {
            Some([small, large]) if large.entries > small.entries => {
                let further = f64::from(large.entries - small.entries);
                let proportional = small.rtt * f64::from(large.entries) / f64::from(small.entries);
                let is_hiccup = large.entries < MIN_CONCLUSIVE_ENTRIES && large.rtt > proportional;
                let least = if is_hiccup {
                    0.0
                } else {
                    (large.rtt - SCATTER * small.rtt) / further
                };
                let most = (SCATTER * large.rtt - small.rtt) / further;
                self.assumed_cost.min(most).max(least).max(0.0)
            }
            _ => self.assumed_cost,
        }
    }
}
