//! How long a batch of some size will take, as far as a profile or replies show. All times are in seconds. PURE.
//!
//! Latency is taken to be a fixed time plus a cost for each further entry. Without evidence, that cost is zero.

use super::Success;
use crate::limit::Profile;

/// The factor by which scatter alone may make two latencies differ.
const SCATTER: f64 = 1.5;
/// A smaller batch may have met a hiccup or a cold server. It counts only if its entries can explain its latency.
pub(super) const MIN_TELLING_ENTRIES: u32 = 4;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Forecast {
    /// What a single call takes until a batch has succeeded.
    assumed_single: f64,
    /// What each further entry adds, unless `span` refutes it.
    assumed_cost: f64,
    /// The latest successes of the smallest and of the largest size.
    span: Option<[Success; 2]>,
}

impl Forecast {
    /// Forgets all replies, and assumes that every entry takes `per_entry`.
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

    /// Assumes that each further entry adds at least `cost`.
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

    /// The latency of a batch with this number of `entries`.
    pub(super) fn latency(&self, entries: u32) -> f64 {
        let cost = self.entry_cost();
        let further = |entries: u32| cost * f64::from(entries.saturating_sub(1));
        let single = match self.span {
            Some([small, _]) => (small.rtt - further(small.entries)).max(0.0),
            None => self.assumed_single,
        };
        single + further(entries)
    }

    /// The cost nearest to the assumed one that agrees with the replies.
    fn entry_cost(&self) -> f64 {
        match self.span {
            Some([small, large]) if large.entries > small.entries => {
                let further = f64::from(large.entries - small.entries);
                let proportional = small.rtt * f64::from(large.entries) / f64::from(small.entries);
                let is_hiccup = large.entries < MIN_TELLING_ENTRIES && large.rtt > proportional;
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
