//! Whether one batch from each sidecar keeps their upstream busy. PURE.
//!
//! The formula gives every sidecar a batch that waits. That makes their shares equal; but where they
//! are more than the batches that the upstream holds, it only doubles everybody's latency. None of
//! them can find that out alone: whoever sends less loses its share to the others.
//!
//! So all try it at the same moments (`slots.rs`), and with the same limits: three batches each, and
//! then one. By Little's law each carries `X = L·n/R` (limit × entries of a batch / latency). All
//! stand in the same queue and see the same R, so all find the same `X₁/X₃` and decide alike, whatever
//! their shares were before. If it is 1, the upstream is as busy as it was. They keep to one batch,
//! and compare again every few seconds.
//!
//! Somebody who does not take part, or comes later, takes what the others leave. Then `X₁/X₃` falls
//! for all of them, and they go back to the formula. So nobody gives way for longer than a few latencies.

use std::time::{Duration, Instant};

use super::super::rule::Sample;

/// The limit that one batch is compared with. Two would not do: in front of a group commit they take
/// turns, and carry no more than one.
const HIGH: f64 = 3.0;
/// It holds in the last of so many slots, from so many seconds after the slot on: its drains are
/// over by then.
const CYCLE: (u64, f64) = (4, 0.3);
/// A batch counts if it was sent so many smoothed latencies and so many seconds after the limit changed.
/// The seconds are for clocks that differ.
const SETTLES: (f64, f64) = (1.2, 0.02);
/// With batches that take longer, in seconds, too few of them would count under the higher limit.
pub(super) const SLOWEST: f64 = 0.15;
/// After so many trials in vain the time between two doubles, but only so many times.
const BACK_OFF: (u32, u32) = (2, 2);
/// A trial was not in vain if it lasted for more than so many cycles.
const LASTED: u32 = 2;
/// The part of the memory that is kept with each cycle, and for the latest batches with each batch.
const KEEP: (f64, f64) = (0.85, 0.75);
/// So many batches under the limit of one show how their latencies scatter, and a small loss.
const ENOUGH: f64 = 12.0;
/// One batch is too few if `−ln(X₁/X₃)` exceeds the first number by so many of its deviations.
const LOSS: (f64, f64) = (0.005, 2.5);
/// The same for the latest batches alone, and in either direction: then something has changed.
const CHANGE: (f64, f64) = (0.15, 3.0);

/// Sums over the batches under one limit.
#[derive(Clone, Copy, Debug, Default)]
struct Carried {
    batches: f64,
    entries: f64,
    /// Σ R/L in seconds, and the sum of its squares.
    seconds: f64,
    squares: f64,
}

impl Carried {
    fn add(&mut self, entries: f64, seconds: f64) {
        self.batches += 1.0;
        self.entries += entries;
        self.seconds += seconds;
        self.squares += seconds * seconds;
    }

    fn fade(&mut self, keep: f64) {
        self.batches *= keep;
        self.entries *= keep;
        self.seconds *= keep;
        self.squares *= keep;
    }

    /// The square of the coefficient of variation of one latency.
    fn variance(&self) -> f64 {
        let biased = self.batches * self.squares / self.seconds.powi(2) - 1.0;
        biased.max(0.0) * self.batches / (self.batches - 1.0)
    }

    /// By how much, in the logarithm, it carries less than `other`; and the deviation of that, if a
    /// latency has this `variance`.
    fn loss(&self, other: &Self, variance: f64) -> (f64, f64) {
        let ratio = (other.entries / other.seconds) / (self.entries / self.seconds);
        let chance = (variance / self.batches + variance / other.batches).sqrt();
        (ratio.ln(), chance)
    }
}

/// What the two limits have carried since the sidecar left the formula.
#[derive(Debug)]
struct Trial {
    /// Batches that were sent before do not count.
    since: Instant,
    high: Carried,
    one: Carried,
    /// The latest batches of `one`.
    latest: Carried,
    cycles: u32,
}

impl Trial {
    /// Whether one batch may still be enough.
    fn holds(&self) -> bool {
        // A latency under the higher limit is the sum of so many more service times.
        let variance = match self.one.batches < ENOUGH {
            true => HIGH * self.high.variance(),
            false => self.one.variance(),
        };
        let (change, by_chance) = self.latest.loss(&self.high, variance);
        let (loss, chance) = self.one.loss(&self.high, variance);
        self.high.batches >= 2.0
            && change.abs() <= CHANGE.0 + CHANGE.1 * by_chance
            && (self.one.batches < ENOUGH || loss <= LOSS.0 + LOSS.1 * chance)
    }
}

/// What the rest of the rule knows when an answer comes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    /// The number of the latest slot, and the seconds since.
    pub(super) slot: (u64, f64),
    /// Seconds: the smoothed latency, and what passes between an answer and the next batch.
    pub(super) srtt: f64,
    pub(super) turnaround: f64,
    /// Whether a trial is worth its cost.
    pub(super) may_try: bool,
    /// Whether callers press. If they do not, any limit carries all of them.
    pub(super) presses: bool,
}

/// Keeps to one batch for as long as that carries as much as three.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    trial: Option<Trial>,
    is_high: bool,
    /// Trials in a row that were in vain.
    in_vain: u32,
}

impl Crowd {
    /// The limit, unless it is the formula's.
    pub(super) fn limit(&self) -> Option<f64> {
        let limit = if self.is_high { HIGH } else { 1.0 };
        self.trial.as_ref().map(|_| limit)
    }

    /// Goes back to the formula.
    pub(super) fn break_off(&mut self) {
        self.in_vain = match self.trial.take() {
            None => self.in_vain,
            Some(trial) if trial.cycles > LASTED => 0,
            Some(_) => self.in_vain.saturating_add(1),
        };
    }

    /// The upstream has stood still: what was sent until `now` does not count.
    pub(super) fn pause(&mut self, now: Instant) {
        if let Some(trial) = &mut self.trial {
            trial.since = trial.since.max(now);
        }
    }

    /// Learns from a batch that has succeeded.
    pub(super) fn learn(&mut self, sample: &Sample, known: Known) {
        if known.srtt > HIGH * SLOWEST {
            // No batch might count any more, and so none would end it.
            return self.break_off();
        }
        let (slot, since) = known.slot;
        let is_high = (slot + 1).is_multiple_of(CYCLE.0) && since >= CYCLE.1;
        if std::mem::replace(&mut self.is_high, is_high) != is_high {
            self.turn(sample.now, known);
        }
        let trial = self.trial.as_mut();
        let Some(trial) = trial.filter(|trial| sample.sent >= trial.since) else {
            return;
        };
        let entries = f64::from(sample.entries);
        let seconds = sample.rtt().as_secs_f64() + known.turnaround;
        if is_high {
            return trial.high.add(entries, seconds / HIGH);
        }
        trial.one.add(entries, seconds);
        trial.latest.fade(KEEP.1);
        trial.latest.add(entries, seconds);
        if trial.one.batches >= 2.0 && !(known.presses && trial.holds()) {
            self.break_off();
        }
    }

    /// The other limit holds from `now` on.
    fn turn(&mut self, now: Instant, known: Known) {
        // Whoever tries seldom does so together with those who try often.
        let period = CYCLE.0 << self.in_vain.saturating_sub(BACK_OFF.0).min(BACK_OFF.1);
        if self.is_high && known.may_try && (known.slot.0 + 1).is_multiple_of(period) {
            self.trial.get_or_insert(Trial {
                since: now,
                high: Carried::default(),
                one: Carried::default(),
                latest: Carried::default(),
                cycles: 0,
            });
        }
        let Some(trial) = &mut self.trial else { return };
        trial.since = now + Duration::from_secs_f64(SETTLES.0 * known.srtt + SETTLES.1);
        trial.latest = Carried::default();
        if self.is_high {
            trial.cycles = trial.cycles.saturating_add(1);
            trial.high.fade(KEEP.0);
            trial.one.fade(KEEP.0);
        }
    }
}

#[cfg(test)]
mod tests;
