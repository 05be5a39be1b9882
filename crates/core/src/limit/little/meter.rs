//! Throughput, slowdown, and whether the limit was binding, over one round of samples. PURE.

use std::time::Instant;

use super::super::rule::Sample;

/// One round of samples. It begins with the first answer to a batch that was *sent* in it: the
/// answers before that belong to the limit of the round before. From then on every answer
/// counts, or those that took long would be missing, and throughput would seem too low.
#[derive(Clone, Debug, Default)]
pub(super) struct Meter {
    since: Option<Instant>,
    /// Seconds between the first and the last answer, summed over merged rounds.
    elapsed: f64,
    last: Option<Instant>,
    /// The gaps between answers: their number, and the sum of their squares in s².
    gaps: f64,
    gaps_squared: f64,
    pub(super) samples: u32,
    /// Whether any batch had to wait for its permit.
    pub(super) has_waited: bool,
    pressed: u32,
    entries: f64,
    /// Entries and unloaded work that finished after the first answer.
    entries_timed: f64,
    work_timed: f64,
    work: f64,
    rtt: f64,
}

impl Meter {
    pub(super) fn since(start: Instant) -> Self {
        let (since, empty) = (Some(start), Self::default());
        Self { since, ..empty }
    }

    pub(super) fn add(&mut self, sample: &Sample, unloaded: Option<f64>) {
        if self.last.is_none() && self.since.is_some_and(|since| sample.sent < since) {
            return;
        }
        let (entries, work) = (f64::from(sample.entries), unloaded.unwrap_or(0.0));
        if let Some(last) = self.last {
            let gap = sample.now.saturating_duration_since(last).as_secs_f64();
            self.elapsed += gap;
            self.gaps += 1.0;
            self.gaps_squared += gap * gap;
            self.entries_timed += entries;
            self.work_timed += work;
        }
        self.last = Some(sample.now);
        self.samples += 1;
        self.has_waited |= sample.waited();
        self.pressed += u32::from(sample.is_pressed());
        self.entries += entries;
        self.work += work;
        self.rtt += sample.rtt().as_secs_f64();
    }

    /// Adds the throughput that another meter has seen.
    pub(super) fn merge(&mut self, other: &Self) {
        self.elapsed += other.elapsed;
        self.gaps += other.gaps;
        self.gaps_squared += other.gaps_squared;
        self.entries_timed += other.entries_timed;
    }

    /// Forgets a part of the throughput, and keeps the part `keep`. The rate stays as it is, and
    /// weighs less in the next merge.
    pub(super) fn fade(&mut self, keep: f64) {
        self.elapsed *= keep;
        self.gaps *= keep;
        self.gaps_squared *= keep;
        self.entries_timed *= keep;
    }

    pub(super) fn mean_entries(&self) -> f64 {
        self.entries / f64::from(self.samples.max(1))
    }

    /// The share of batches behind which at least as much waited as was in them.
    pub(super) fn pressed(&self) -> f64 {
        f64::from(self.pressed) / f64::from(self.samples.max(1))
    }

    /// Whether it has lasted for at least this part of a latency.
    pub(super) fn spans(&self, part: f64) -> bool {
        self.elapsed * f64::from(self.samples) >= part * self.rtt
    }

    /// The throughput X in entries a second; 0 if no time has passed.
    pub(super) fn throughput(&self) -> f64 {
        rate(self.entries_timed, self.elapsed)
    }

    /// The variance of lnX: `c²/m` for m independent gaps with the coefficient of variation c.
    pub(super) fn throughput_variance(&self) -> f64 {
        (rate(self.gaps_squared, self.elapsed.powi(2)) - rate(1.0, self.gaps)).max(0.0)
    }

    /// The unloaded work that finishes in a second: how many batches the upstream has in work
    /// at once.
    pub(super) fn work_rate(&self) -> f64 {
        rate(self.work_timed, self.elapsed)
    }

    /// W = Σrtt / Στ(n); `None` while τ is unknown.
    pub(super) fn slowdown(&self) -> Option<f64> {
        (self.work > 0.0).then(|| self.rtt / self.work)
    }
}

fn rate(amount: f64, seconds: f64) -> f64 {
    if seconds > 0.0 { amount / seconds } else { 0.0 }
}
