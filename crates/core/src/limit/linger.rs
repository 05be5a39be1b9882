//! How many entries a linger may keep in one batch without risking their deadlines. All times are in
//! seconds. PURE.
//!
//! A linger may send no single call for long, so scouts cannot be relied on. This assumes the worst instead:
//! that latency is proportional to size. But the rest of a split batch may wait for a round trip, and pays the
//! fixed cost again. So a size that was answered in time stays together until such batches time out.

use std::time::Duration;

use super::{Outcome, Sample};

/// A batch may take this fraction of its callers' timeout.
const AIM_OF_TIMEOUT: f64 = 0.4;
/// Batches that exceed that aim and succeed may grow until they take this fraction of the timeout.
const MOST_OF_TIMEOUT: f64 = 0.9;
/// What an entry is assumed to take before the first reply.
const FIRST_PER_ENTRY: f64 = 0.5;
/// The timeout of callers without a deadline, until some give up.
const ASSUMED_TIMEOUT: f64 = 10.0;
/// If the first call takes this fraction of the timeout, the pieces of a batch cannot wait for each other.
const SLOW_OF_TIMEOUT: f64 = 0.25;
/// A batch that was given up is assumed to have needed this multiple of its time.
const GIVEN_UP_FACTOR: f64 = 4.0;
/// Splitting gains nothing if a batch is within this factor of the latency of one with half its entries.
const AS_QUICK: f64 = 1.25;
/// Each success multiplies the time after which callers are taken to leave, so that a few do not rule for good.
const LEFT_AFTER_RISE: f64 = 1.002;

/// What replies have shown of the batches that are answered in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LingerBound {
    /// The least latency for each entry since a batch last took too long.
    per_entry: Option<f64>,
    /// The entries that stay together whatever `per_entry` says.
    kept: u32,
    /// Whether a batch has timed out since the last one that succeeded.
    has_timed_out: bool,
    /// The latest success of the smallest size so far.
    smallest: Option<Success>,
    /// When callers without a deadline last gave up a batch.
    left_after: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
struct Success {
    entries: u32,
    rtt: f64,
}

impl LingerBound {
    /// The most entries of a batch whose callers wait for `timeout`.
    pub(super) fn most(&self, timeout: Option<Duration>) -> u32 {
        let in_time =
            AIM_OF_TIMEOUT * self.seconds(timeout) / self.per_entry.unwrap_or(FIRST_PER_ENTRY);
        (in_time as u32).max(self.kept).max(1)
    }

    /// Whether a reply or a profile has replaced the first assumption.
    pub(super) const fn is_known(&self) -> bool {
        self.per_entry.is_some()
    }

    /// Begins as if a single call had taken a profile's `latency`.
    pub(super) fn expect(&mut self, latency: Duration) {
        self.per_entry.get_or_insert(latency.as_secs_f64());
    }

    /// How long callers wait, whether or not they send a `timeout`.
    fn seconds(&self, timeout: Option<Duration>) -> f64 {
        let timeout = timeout.map(|timeout| timeout.as_secs_f64());
        timeout.or(self.left_after).unwrap_or(ASSUMED_TIMEOUT)
    }

    pub(super) fn learn(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        let timeout = sample.patience.map(super::Patience::length);
        let per_entry = rtt / f64::from(sample.entries.max(1));
        match sample.outcome {
            Outcome::Success => {
                self.left_after = self.left_after.map(|left| LEFT_AFTER_RISE * left);
                let is_slow = rtt > AIM_OF_TIMEOUT * self.seconds(timeout);
                if is_slow || self.per_entry.is_none_or(|known| per_entry < known) {
                    self.per_entry = Some(per_entry);
                }
                let entries = sample.entries;
                self.keep(Success { entries, rtt }, self.seconds(timeout));
            }
            // If a small batch takes as long, this one was only sent too late.
            Outcome::TimedOut if self.smallest.is_some_and(|small| rtt < small.rtt) => {}
            Outcome::TimedOut if sample.entries > 1 => {
                // One batch may have met a stall, or have waited for the first reply.
                let is_first = !std::mem::replace(&mut self.has_timed_out, true);
                if is_first && self.smallest.is_some() {
                    return;
                }
                if timeout.is_none() {
                    self.left_after = Some(rtt);
                }
                let known = self.per_entry.unwrap_or(0.0);
                self.per_entry = Some(known.max(GIVEN_UP_FACTOR * per_entry));
                self.kept = 0;
            }
            // A method that only fails must not keep the first assumption.
            Outcome::Failed if self.smallest.is_none() => self.per_entry = Some(per_entry),
            _ => {}
        }
    }

    /// Raises `kept` after a `batch` whose callers wait for `timeout`.
    fn keep(&mut self, batch: Success, timeout: f64) {
        if batch.entries > 1 {
            self.has_timed_out = false;
        } else if self.smallest.is_none() && batch.rtt > SLOW_OF_TIMEOUT * timeout {
            self.kept = u32::MAX;
        }
        self.kept = self.kept.max(batch.entries);
        if batch.rtt > AIM_OF_TIMEOUT * timeout {
            let fitting = MOST_OF_TIMEOUT * timeout / batch.rtt * f64::from(batch.entries);
            self.kept = self.kept.max(fitting as u32);
        }
        let smallest = self.smallest.get_or_insert(batch);
        if batch.entries <= smallest.entries {
            *smallest = batch;
        } else if batch.rtt <= AS_QUICK * smallest.rtt && batch.entries / 2 >= smallest.entries {
            self.kept = self.kept.max(batch.entries.saturating_mul(2));
        }
    }
}
