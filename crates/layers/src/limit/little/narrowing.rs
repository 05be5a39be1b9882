//! Finds by experiment whether fewer, larger batches serve callers better. If so, the default rule
//! caps its limit accordingly. All times are in seconds. PURE (no clock, IO or async).
//!
//! Requests that share a CPU or locks slow each other down, and latencies alone cannot distinguish
//! that from parallel work on costly entries. So while the upstream has a standing queue, an
//! experiment repeatedly halves the *width*: the number of batches allowed in flight. Each width is
//! measured for one *period*. The width with the most *power* is kept, where power is goodput
//! divided by latency (Kleinrock). A failed experiment is followed by a *rest*.
//!
//! For example, at a steady goodput, callers wait 100 ms with 8 batches in flight, 60 ms with 4,
//! and 90 ms with 2. The halving stops there, and a width of 4 is kept for about 32 periods.

use std::time::Instant;

use crate::limit::{Outcome, Sample};

/// Minimum length of a period, in round trips.
const ROUND_TRIPS: f64 = 3.0;
/// Minimum length of a period while a width is set, in batches.
const BATCHES: f64 = 6.0;
/// Minimum length of a period while no width is set, in batches.
const FREE_BATCHES: f64 = 16.0;
/// Minimum length of a period, in seconds.
const SECONDS: f64 = 0.05;
/// Minimum share of a period's batches that must have queued for an experiment to begin.
const QUEUED: f64 = 0.8;
/// Minimum mean number of batches in flight during a period for an experiment to begin.
const SEVERAL: f64 = 1.5;
/// No experiment begins while calls take between this fraction of their timeout and `TIGHT_TO`.
/// They succeed, but would fail if the experiment doubled their latency.
const TIGHT_FROM: f64 = 0.35;
/// The end of the range that begins at `TIGHT_FROM`, as a fraction of the timeout. Slower calls
/// fail anyway, so an experiment may begin.
const TIGHT_TO: f64 = 1.0;
/// Factor by which a width must raise the power to be kept.
const BETTER: f64 = 1.1;
/// Halving stops once the power falls to this fraction of the experiment's best power.
const WORSE: f64 = 0.8;
/// Number of periods for which the best width is kept, unless its power falls below `KEPT_POWER`.
const KEPT_PERIODS: u32 = 32;
/// A kept width is dropped after two consecutive periods below this fraction of the power that was
/// measured without a width.
const KEPT_POWER: f64 = 0.9;
/// Factor by which the rest grows after each failed experiment. It is also the first rest, in
/// periods.
const BACKOFF: u32 = 4;
/// Maximum rest after a failed experiment, in periods.
const MAX_REST: u32 = 256;
/// While a width is set, a batch is full at this multiple of its even share of the entries that
/// were waiting or in flight before the experiment. This limits the harm that an experiment can do.
const MAX_SHARE: f64 = 1.5;
/// A period with a width ends early, with zero power, once the upstream's latency exceeds this
/// multiple of the callers' latency before the experiment. This limits the harm that an experiment
/// can do.
const MAX_LATENCY: f64 = 1.5;
/// A width is dropped once the backlog exceeds about this multiple of the entries that were waiting
/// or in flight before the experiment. This limits the harm that an experiment can do.
const MAX_BACKLOG: f64 = 3.0;

/// Sums over the batches that have ended in the current period.
#[derive(Clone, Copy, Debug, Default)]
struct Period {
    began: Option<Instant>,
    batches: f64,
    queued: f64,
    in_flight: f64,
    answered: f64,
    /// The time that entries spent at the upstream, summed over all entries.
    upstream: f64,
    /// The number of entries that waited in ferry, sampled at each batch and summed.
    waiting: f64,
}

/// The service that callers got during a period: entries answered per second, and their latency
/// including the wait in ferry.
#[derive(Clone, Copy, Debug, Default)]
struct Service {
    goodput: f64,
    latency: f64,
}

impl Service {
    fn power(self) -> f64 {
        self.goodput / self.latency
    }

    /// Returns the number of entries that are waiting or in flight, by Little's law.
    fn open(self) -> f64 {
        self.goodput * self.latency
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Free,
    Resting {
        periods: u32,
    },
    Halving {
        best_power: f64,
    },
    Keeping {
        periods: u32,
        was_worse: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct Narrowing {
    phase: Phase,
    width: Option<f64>,
    /// When the width last changed. Batches that were sent earlier say nothing about the new width,
    /// and are ignored.
    changed: Option<Instant>,
    period: Period,
    /// The service that callers got without a width, just before the latest experiment.
    free: Service,
    /// The width with the most power in the latest experiment, if any was better than none.
    best: Option<f64>,
    rest: u32,
    /// Whether entries seemed costly even without a queue. Contention cannot explain that, so no
    /// experiment begins.
    is_futile: bool,
}

impl Narrowing {
    /// Returns the cap on the batches in flight, if there is one.
    pub(super) const fn width(&self) -> Option<f64> {
        self.width
    }

    /// Returns the number of entries at which a batch is full, or `None` while no width is set.
    pub(super) fn full_entries(&self) -> Option<u32> {
        let share = self.free.open() / self.width?;
        Some((MAX_SHARE * share).ceil().max(2.0) as u32)
    }

    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        has_queued: bool,
        is_costly: bool,
        timeout: f64,
    ) {
        if self.changed.is_some_and(|at| sample.sent < at) {
            return;
        }
        let before = self.width;
        if before.is_some() && sample.backlog as f64 > MAX_BACKLOG * self.free.open() + 2.0 {
            self.give_up();
        } else if let Some(service) = self.measure(sample, has_queued) {
            self.is_futile =
                is_costly && (self.is_futile || self.period.queued == 0.0 && before.is_none());
            self.judge(service, timeout);
            self.period = Period {
                began: Some(sample.now),
                ..Period::default()
            };
        }
        if self.width != before {
            self.changed = Some(sample.now);
            self.period = Period::default();
        }
    }

    /// Adds the sample to the current period. If that completes the period, returns the service
    /// that callers got in it.
    fn measure(&mut self, sample: &Sample, has_queued: bool) -> Option<Service> {
        let (sum, entries) = (&mut self.period, f64::from(sample.entries));
        let Some(began) = sum.began else {
            sum.began = Some(sample.now);
            return None;
        };
        sum.batches += 1.0;
        sum.queued += f64::from(has_queued);
        sum.in_flight += f64::from(sample.in_flight);
        sum.answered += entries * f64::from(sample.outcome == Outcome::Success);
        sum.upstream += entries * sample.rtt().as_secs_f64();
        sum.waiting += entries / 2.0 + sample.backlog as f64;

        let seconds = sample.now.saturating_duration_since(began).as_secs_f64();
        let answered = sum.answered.max(1.0);
        let (goodput, upstream) = (answered / seconds, sum.upstream / answered);
        if self.width.is_some() && sum.batches > 1.0 && upstream > MAX_LATENCY * self.free.latency {
            return Some(Service {
                goodput: 0.0,
                latency: upstream,
            });
        }
        let fewest = self.width.map_or(FREE_BATCHES, |_| BATCHES);
        let enough = fewest.max(ROUND_TRIPS * sum.in_flight / sum.batches);
        let latency = upstream + sum.waiting / sum.batches / goodput;
        (sum.batches >= enough && seconds >= SECONDS).then_some(Service { goodput, latency })
    }

    fn judge(&mut self, service: Service, timeout: f64) {
        let half = |batches: f64| (batches / 2.0).floor().max(1.0);
        let (sum, power) = (self.period, service.power());
        let in_flight = sum.in_flight / sum.batches;
        let is_tight = (TIGHT_FROM..TIGHT_TO).contains(&(service.latency / timeout));
        match &mut self.phase {
            Phase::Free if self.is_futile || is_tight => {}
            Phase::Free if sum.queued >= QUEUED * sum.batches && in_flight >= SEVERAL => {
                self.width = Some(half(in_flight).min(self.best.take().unwrap_or(f64::MAX)));
                let best_power = BETTER * power;
                self.free = service;
                self.phase = Phase::Halving { best_power };
            }
            Phase::Free => {}
            Phase::Resting { periods: ..=1 } => self.phase = Phase::Free,
            Phase::Resting { periods } => *periods -= 1,
            Phase::Halving { best_power } => {
                if power > *best_power {
                    self.best = self.width;
                    *best_power = power;
                }
                if self.width > Some(1.0) && power > WORSE * *best_power {
                    self.width = self.width.map(half);
                } else if self.best.is_some() {
                    self.width = self.best;
                    self.phase = Phase::Keeping {
                        periods: KEPT_PERIODS,
                        was_worse: false,
                    };
                } else {
                    self.give_up();
                }
            }
            Phase::Keeping { periods: 0, .. } => {
                self.width = None;
                self.rest = 0;
                self.phase = Phase::Free;
            }
            Phase::Keeping { periods, was_worse } => {
                *periods -= 1;
                let is_worse = power < KEPT_POWER * self.free.power();
                if std::mem::replace(was_worse, is_worse) && is_worse {
                    self.give_up();
                }
            }
        }
    }

    fn give_up(&mut self) {
        self.width = None;
        self.best = None;
        self.rest = (self.rest * BACKOFF).clamp(BACKOFF, MAX_REST);
        self.phase = Phase::Resting { periods: self.rest };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limit::rule::tests::sample;

    /// Simulates 64 callers in a closed loop, with 8 batches in flight unless narrowed. `millis`
    /// maps the width to a batch's latency. Returns the share of the time during which the width
    /// was below 8.
    fn narrowed(millis: impl Fn(u32) -> u32) -> f64 {
        let (mut narrowing, began) = (Narrowing::default(), Instant::now());
        let (mut now, mut narrow) = (began, Duration::ZERO);
        for _ in 0..50_000 {
            let width = narrowing.width().map_or(8, |width| width as u32);
            let rtt = Duration::from_millis(millis(width).into());
            now += rtt / width;
            narrow += rtt / width * u32::from(width < 8);
            let sample = Sample {
                sent: now - rtt,
                now,
                entries: 64 / width,
                backlog: 0,
                ..sample(rtt, width, Outcome::Success)
            };
            narrowing.learn(&sample, true, false, 3.0);
        }
        narrow.div_duration_f64(now - began)
    }

    #[test]
    fn a_width_is_kept_before_a_shared_cpu() {
        assert!(narrowed(|width| 10 * width + 20) > 0.8);
    }

    #[test]
    fn trials_that_gain_nothing_grow_rare() {
        assert!(narrowed(|width| 10 + 640 / width) < 0.02);
    }
}
