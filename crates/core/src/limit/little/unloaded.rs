//! τ(n): how long a batch of n entries takes when nothing else is in flight.
//! PURE.
//!
//! `τ(n) = α + β·n` is fitted by least squares with forgetting. A sample is admitted only if
//! the upstream had (almost) nothing else to do. So τ is a mean of clean latencies and not a
//! minimum, and one lucky sample cannot poison it.

use super::super::rule::Sample;

/// No latency is below τ by this factor and by so many deviations, in the logarithm.
const TOO_FAST: f64 = 0.5;
const TOO_FAST_DEVIATIONS: f64 = 3.0;
/// The part of the memory that is kept with each sample: about fifty samples are remembered.
const KEEP: f64 = 0.98;
/// A batch is unknown if it is more than this many times as large as any remembered one.
const KNOWN: f64 = 2.0;
/// With fewer remembered samples than this nothing is known.
const ENOUGH: f64 = 2.5;
/// Entries are cheap while they add less than this fraction of α.
const CHEAP: f64 = 0.5;
/// A call waits for about so many batches: up to two here, two upstream, and its own.
const TURNS: f64 = 5.0;

/// The fitted line, in seconds over entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unloaded {
    weight: f64,
    n: f64,
    rtt: f64,
    n_n: f64,
    n_rtt: f64,
    /// The squared distance of each `ln(rtt/τ(n))` from the one before, halved and summed. A
    /// queue that others keep up raises both of them, and so is not taken for scatter.
    scatter: f64,
    level: Option<f64>,
    /// The largest batch remembered, fading with the memory.
    largest: f64,
    /// α/β, as it was when sizes last differed enough to show it; 0 before.
    break_even: f64,
}

impl Unloaded {
    pub(super) fn learn(&mut self, entries: f64, rtt: f64) {
        let expected = self.latency(entries).unwrap_or(rtt);
        // One outlier is not a spread.
        let level = (rtt / expected).ln();
        let distance = (level - self.level.replace(level).unwrap_or(level)).clamp(-1.0, 1.0);
        self.scatter = KEEP * self.scatter + distance * distance / 2.0;
        self.weight = KEEP * self.weight + 1.0;
        self.n = KEEP * self.n + entries;
        self.rtt = KEEP * self.rtt + rtt;
        self.n_n = KEEP * self.n_n + entries * entries;
        self.n_rtt = KEEP * self.n_rtt + entries * rtt;
        self.largest = (KEEP * self.largest).max(entries);
        if let Some(slope) = self.slope() {
            self.break_even = (self.rtt / slope - self.n) / self.weight;
        }
    }

    /// A probe has shown that τ is `factor` times what it was.
    pub(super) fn scale(&mut self, factor: f64) {
        self.rtt *= factor;
        self.n_rtt *= factor;
    }

    /// Whether this batch, which is not much smaller than the usual one, was too quick for chance.
    pub(super) fn is_refuted_by(&self, sample: &Sample) -> bool {
        let entries = f64::from(sample.entries);
        let least = TOO_FAST * (-TOO_FAST_DEVIATIONS * self.deviation()).exp();
        let is_quick = |tau| sample.rtt().as_secs_f64() < least * tau;
        KNOWN * entries * self.weight >= self.n && self.latency(entries).is_some_and(is_quick)
    }

    /// Whether it has hardly seen any samples yet.
    pub(super) fn is_new(&self) -> bool {
        self.weight < ENOUGH
    }

    /// Whether the line was seen near batches of this size.
    pub(super) fn knows(&self, entries: f64) -> bool {
        !self.is_new() && entries <= self.largest * KNOWN
    }

    /// Whether batches of an unknown size may take `ratio` times τ(n) because of their `entries`.
    pub(super) fn may_explain(&self, entries: f64, ratio: f64) -> bool {
        !self.knows(entries) && ratio * self.n < KNOWN * entries * self.weight
    }

    /// c, the coefficient of variation of one clean latency.
    pub(super) fn deviation(&self) -> f64 {
        match self.weight > 0.0 {
            true => (self.scatter / self.weight).sqrt(),
            false => 0.0,
        }
    }

    /// Whether so many `entries` are known to cost less than their batch itself.
    pub(super) fn is_cheap(&self, entries: f64) -> bool {
        entries <= self.break_even
    }

    /// Whether one entry is known to cost more than its batch itself.
    pub(super) fn is_costly(&self) -> bool {
        self.break_even < 1.0 && self.slope().is_some()
    }

    /// How many entries are known to add little to the latency of a batch.
    pub(super) fn cheap_entries(&self) -> f64 {
        (CHEAP * self.break_even).min(KNOWN * self.largest)
    }

    /// The most entries whose batch is likely to be answered within `timeout` seconds. Beyond the
    /// sizes that were `answered` in time, all of the latency may be the entries' cost.
    pub(super) fn max_entries(&self, timeout: f64, answered: f64) -> f64 {
        let (Some(fixed), Some(known)) = (self.latency(0.0), self.latency(self.largest)) else {
            return 1.0;
        };
        // If no batch can be in time, smaller ones would only lower the throughput.
        let time = ((timeout - fixed) / TURNS).max(fixed);
        let by_line = time / (known - fixed) * self.largest;
        by_line
            .min((self.largest * time / known).max(KNOWN * answered))
            .max(1.0)
    }

    /// τ(n) in seconds; `None` before the first clean sample.
    pub(super) fn latency(&self, entries: f64) -> Option<f64> {
        if self.weight == 0.0 {
            return None;
        }
        Some(
            (self.rtt + self.slope().unwrap_or(0.0) * (entries * self.weight - self.n))
                / self.weight,
        )
    }

    /// β; `None` if the sizes hardly differ.
    fn slope(&self) -> Option<f64> {
        let (mean_n, mean_rtt) = (self.n / self.weight, self.rtt / self.weight);
        let variance = self.n_n / self.weight - mean_n * mean_n;
        let covariance = self.n_rtt / self.weight - mean_n * mean_rtt;
        // Neither part of a latency is negative: 0 ≤ β, and α = τ(0) ≥ 0.
        let slope = || (covariance / variance).clamp(0.0, mean_rtt / mean_n);
        (variance > 0.01 * mean_n * mean_n).then(slope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_parts_of_the_unloaded_latency_are_found() {
        let mut unloaded = Unloaded::default();
        for n in [1.0, 100.0, 20.0, 500.0, 3.0, 250.0] {
            unloaded.learn(n, 0.003 + 20e-6 * n);
        }
        let tau = unloaded.latency(400.0).expect("it has learnt");
        assert!((tau - 0.011).abs() < 1e-6, "{tau}");
    }

    #[test]
    fn batches_of_one_size_leave_the_mean() {
        let mut unloaded = Unloaded::default();
        for rtt in [0.002, 0.004] {
            unloaded.learn(100.0, rtt);
        }
        let tau = unloaded.latency(100.0).expect("it has learnt");
        assert!((tau - 0.003).abs() < 3e-5, "{tau}");
    }
}
