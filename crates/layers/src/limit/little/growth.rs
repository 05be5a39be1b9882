//! Estimates the *size bound*: the largest batch that will still be answered in time. `sizing.rs`
//! caps the default rule's batches with it. All times are in seconds. PURE (no clock, IO or async).
//!
//! At a single worker, scouts cannot measure what an entry costs. This estimate therefore assumes
//! the worst: that all of a batch's latency above the least (queue-free) latency was spent on its
//! entries.
//!
//! For example, the timeout is 1 s, the least latency is 100 ms, and a batch of 21 entries takes
//! 300 ms. Each of the 20 further entries may have cost 10 ms. A batch should take at most half the
//! timeout, so the bound rises to (500 − 100) / 10 = 40 entries.

use crate::limit::{Outcome, Sample};

/// Minimum size bound, in calls, until a batch is late or a single proxy finds several idle
/// workers. An upstream with one or two workers may need large batches from the start, whereas more
/// workers can take more, smaller batches.
const FIRST_CALLS: f64 = 20.0;
/// Batches grow until they would take this fraction of the timeout.
const AIM_OF_TIMEOUT: f64 = 0.5;
/// One success raises the size bound to at most this multiple of its batch's entries.
const MAX_GROWTH: f64 = 4.0;
/// A batch that takes more than this fraction of the timeout is late, and lowers the size bound.
pub(super) const LATE_OF_TIMEOUT: f64 = 0.7;
/// A late batch lowers the size bound to this fraction of its entries. A batch that is smaller than
/// this fraction of the bound was not late because of its size, and lowers nothing.
const DECREASE: f64 = 0.8;
/// Until the first success, a batch that fails lowers the size bound to this fraction of its
/// entries. Without a least latency, there is no way to judge whether the batch was late.
const BLIND_DECREASE: f64 = 0.5;
/// A batch is not late if it takes at most this multiple of the least latency, since a smaller
/// batch would hardly be quicker.
const LATE_OF_LEAST: f64 = 1.25;
/// After a merged batch succeeds within `LATE_OF_TIMEOUT`, the size bound is at least this multiple
/// of the batch's entries. The latency may have come from a fleet's queue, which smaller batches
/// would never shorten.
const MIN_GROWTH: f64 = 1.15;
/// Maximum number of batches in flight at which lateness is blamed on a batch's size: the batch
/// itself and its scout.
const WITH_SCOUT: u32 = 2;
/// The *probe* is the batch that the first scout follows. It is sized to take this fraction of the
/// timeout even if merging saves nothing, because other calls wait for its result.
const PROBE_OF_TIMEOUT: f64 = 0.2;
/// Minimum size bound of the probe, in calls, unless one call already takes `PROBE_OF_TIMEOUT`. A
/// late batch of at most this size does not lower the size bound.
const PROBE_CALLS: f64 = 3.0;

#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The size bound that was learned from replies, in entries.
    entries: f64,
    was_late: bool,
    was_parallel: bool,
    has_timed_out: bool,
}

impl Growth {
    pub(super) const fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    pub(super) const fn on_parallel(&mut self) {
        self.was_parallel = true;
    }

    /// Returns the maximum number of entries in the next batch. `call_entries` is the number of
    /// entries in one call, and `is_probe` says that the first scout will follow this batch.
    pub(super) fn most(
        &self,
        least: Option<f64>,
        timeout: f64,
        call_entries: f64,
        is_probe: bool,
    ) -> u32 {
        let calls_in_timeout = least.map_or(0.0, |least| timeout / least);
        let fewest = if self.was_late || self.was_parallel {
            2.0
        } else {
            FIRST_CALLS
        };
        let calls = (AIM_OF_TIMEOUT * calls_in_timeout).max(fewest);
        let most = self.entries.max(calls * call_entries);
        let probe = PROBE_OF_TIMEOUT * calls_in_timeout;
        if is_probe && least.is_some() {
            let fewest = if probe > 1.0 { PROBE_CALLS } else { 2.0 };
            return most.min(probe.max(fewest) * call_entries) as u32;
        }
        most as u32
    }

    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        least: Option<f64>,
        timeout: f64,
        call_entries: f64,
    ) {
        let (rtt, entries) = (sample.rtt().as_secs_f64(), f64::from(sample.entries));
        self.has_timed_out |= sample.outcome == Outcome::TimedOut;
        // A batch without a deadline can be late only if its callers gave up.
        let may_be_late = sample.patience.is_some() || sample.outcome == Outcome::TimedOut;
        let late = (LATE_OF_TIMEOUT * timeout).max(LATE_OF_LEAST * least.unwrap_or(rtt));
        let is_blind = least.is_none() && sample.outcome != Outcome::Success;
        if is_blind || may_be_late && rtt > late {
            // With more batches in flight, this one may have queued behind them, so the limit
            // should fall first. The size is not to blame either for a probe, or for a batch far
            // below the bound.
            if entries > PROBE_CALLS * call_entries
                && sample.in_flight <= WITH_SCOUT
                && entries >= DECREASE * self.entries
            {
                let decrease = if is_blind { BLIND_DECREASE } else { DECREASE };
                self.entries = decrease * entries;
                self.was_late = true;
            }
        } else if sample.outcome == Outcome::Success && entries > 1.0 {
            let least = least.unwrap_or(0.0);
            let per_entry = (rtt - least).max(f64::MIN_POSITIVE) / (entries - 1.0);
            let in_time = (AIM_OF_TIMEOUT * timeout - least) / per_entry;
            let fewest = if rtt < LATE_OF_TIMEOUT * timeout {
                (MIN_GROWTH * entries).ceil()
            } else {
                entries
            };
            self.entries = self
                .entries
                .max(in_time.clamp(fewest, MAX_GROWTH * entries));
        }
    }
}
