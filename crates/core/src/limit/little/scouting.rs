//! When a scout follows a batch. PURE.

use std::time::Duration;

use super::{Little, Phase, SLOW};

/// In front of a slow upstream that may be serial, a scout keeps this fraction of the least latency behind its
/// batch for each call in that. If it passed the batch while the server prepares it, entries would seem costly.
const SCOUT_GAP_OF_LEAST: f64 = 0.005;
/// Least latency, in seconds, above which the first scouts also follow single calls, to find
/// parallel workers.
const EARLY_MIN_LEAST: f64 = 0.03;
/// The first scouts follow single calls only while the latest latency is below this multiple of the
/// least latency.
const EARLY_OF_LEAST: f64 = 2.5;
/// The fraction of the timeout above which calls would fail if the latency doubled.
const DOUBLED_FAILS_OF_TIMEOUT: f64 = 0.26;

impl Little {
    pub(super) fn may_scout(&self) -> bool {
        self.tuning.scouts
            && (!self.claims.has_free_entries() || self.doubts_profile())
            && self.narrowing.width().is_none()
            && self.bounds.max() > 1.0
            && self.phase != Phase::Cold
    }

    /// The fewest entries of a batch that a scout follows.
    pub(super) fn scout_from(&self) -> Option<u32> {
        if !self.may_scout() {
            return None;
        }
        let is_free = self.claims.has_free_entries();
        let may_be_scatter = self.latency.least().is_some_and(|least| {
            let most =
                (EARLY_OF_LEAST * least).min(DOUBLED_FAILS_OF_TIMEOUT * self.timeout.seconds());
            least > EARLY_MIN_LEAST && self.latency.last() < most
        });
        if may_be_scatter
            && !is_free
            && !self.latency.is_parallel()
            && self.entry_cost.has_early_scout()
        {
            return Some(1);
        }
        // If a whole fleet scouts at once, the queue before one worker doubles. But once batches time
        // out, costly entries are the likelier cause.
        // The first reply is always flat, which is too little where a doubled queue would fail calls.
        let flat_replies = 1 + u32::from(self.may_be_crowded(DOUBLED_FAILS_OF_TIMEOUT));
        let is_flat = self.tuning.trusts_flat && self.latency.flat() >= flat_replies;
        let is_risky = self.may_be_crowded(self.tuning.risky_of_timeout)
            && !self.growth.has_timed_out()
            && !is_flat;
        self.entry_cost.scout_from(is_risky)
    }

    /// The time from a batch to its scout, for each call in the batch.
    pub(super) fn scout_gap(&self) -> Duration {
        match self.latency.least() {
            Some(least) if least > SLOW && !self.latency.is_parallel() => {
                Duration::from_secs_f64(SCOUT_GAP_OF_LEAST * least)
            }
            _ => Duration::ZERO,
        }
    }
}
