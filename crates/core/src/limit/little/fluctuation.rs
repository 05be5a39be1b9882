//! How the throughput fluctuates from round to round while callers press, and whether it has
//! fallen by more than that. PURE.
//!
//! An upstream that is kept busy answers a batch whenever it has finished one. If its service times
//! have the coefficient of variation s, then lnX over m answers has the variance `s²/m`. So s is read
//! off the differences between one round and the next (von Neumann's estimator, which a step hardly
//! disturbs). The unloaded latency does not show s, since a long path dilutes it.
//!
//! A path that has become twice as long may not double the latency, for part of that was a queue
//! which is gone now. But the throughput falls. That is found with a cumulative sum (CUSUM: Page,
//! 1954): how far each round lies below the usual lnX, less an allowance for chance, is added up.

use super::meter::Meter;

/// The weight of the newest round in the usual lnX, and in s².
const GAIN: f64 = 0.05;
/// The most that one round counts as in s²: the upstream may have changed its speed.
const OUTLIER: f64 = 4.0;
/// s is never taken for more than this.
const MOST: f64 = 1.2;
/// The usual lnX is known after so many rounds.
const KNOWN: f64 = 5.0;
/// The allowance for chance is one deviation of a round, and at least this.
const ALLOWANCE: f64 = 0.1;
/// The throughput has fallen if the sum exceeds so many deviations, and the second number.
const FALLEN: (f64, f64) = (2.5, 0.4);
/// The part of that which one round can add, so that a single pause is no fall.
const AT_ONCE: f64 = 0.75;

/// Rounds in a row in which callers pressed.
#[derive(Clone, Copy, Debug)]
struct Series {
    rounds: f64,
    /// lnX: its mean, and that of the latest round.
    usual: f64,
    latest: f64,
    /// The cumulative sum.
    shortfall: f64,
}

/// What the rounds have shown of the throughput.
#[derive(Debug, Default)]
pub(super) struct Fluctuation {
    series: Option<Series>,
    /// s², and of how many pairs of rounds it is the mean.
    variance: f64,
    pairs: f64,
}

impl Fluctuation {
    /// s; 0 while it is unknown.
    pub(super) fn deviation(&self) -> f64 {
        self.variance.sqrt().min(MOST)
    }

    /// What comes next is not to be compared with what came before.
    pub(super) const fn pause(&mut self) {
        self.series = None;
    }

    /// Learns from a round. Returns whether the throughput has fallen, once for each fall.
    pub(super) fn learn(&mut self, round: &Meter) -> bool {
        if round.throughput() <= 0.0 {
            return false;
        }
        let (seen, gaps) = (round.throughput().ln(), f64::from(round.samples() - 1));
        let series = self.series.get_or_insert(Series {
            rounds: 0.0,
            usual: seen,
            latest: seen,
            shortfall: 0.0,
        });
        series.rounds += 1.0;
        let chance = (self.variance / gaps).sqrt();
        let fallen = (FALLEN.0 * chance).max(FALLEN.1);
        if series.rounds > KNOWN {
            let short = series.usual - seen - chance.max(ALLOWANCE);
            series.shortfall = (series.shortfall + short.min(AT_ONCE * fallen)).max(0.0);
        }
        if series.rounds > 1.0 {
            self.pairs += 1.0;
            let variance = ((seen - series.latest).powi(2) / 2.0 * gaps).min(OUTLIER);
            self.variance += self.pairs.recip().max(GAIN) * (variance - self.variance);
        }
        series.latest = seen;
        series.usual += series.rounds.recip().max(GAIN) * (seen - series.usual);
        let has_fallen = series.shortfall > fallen;
        self.series.take_if(|_| has_fallen);
        has_fallen
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::limit::{Outcome, Sample, rule::tests::sample};

    /// A round of 20 answers that come `gap()` milliseconds apart.
    fn round(mut gap: impl FnMut() -> f64) -> Meter {
        let (mut round, mut now) = (Meter::default(), Instant::now());
        let one = sample(Duration::from_millis(10), 4, Outcome::Success);
        for _ in 0..20 {
            now += Duration::from_secs_f64(gap() / 1e3);
            round.add(&Sample { now, ..one }, None);
        }
        round
    }

    /// The rounds, counted from the first after 30 usual ones, in which a fall is reported.
    fn falls(gaps: &[f64]) -> Vec<usize> {
        let mut seen = Fluctuation::default();
        (0..30).for_each(|_| assert!(!seen.learn(&round(|| 1.0))));
        let rounds = gaps.iter().enumerate();
        let falls = rounds.filter(|(_, gap)| seen.learn(&round(|| **gap)));
        falls.map(|(at, _)| at).collect()
    }

    #[test]
    fn a_fall_by_a_third_is_reported_once_in_its_second_round() {
        assert_eq!(falls(&[1.5; 40]), [1]);
    }

    #[test]
    fn neither_one_pause_nor_a_rise_is_a_fall() {
        assert_eq!(falls(&[20.0, 1.0, 1.0, 1.0]), [0; 0]);
        assert_eq!(falls(&[0.3; 40]), [0; 0]);
    }

    #[test]
    fn service_times_that_scatter_are_measured_and_seldom_taken_for_a_fall() {
        let (mut seen, mut random) = (Fluctuation::default(), fastrand::Rng::with_seed(1));
        let (mut falls, mut deviations) = (0, 0.0);
        for _ in 0..2_000 {
            // Exponential, so s is 1.
            falls += u32::from(seen.learn(&round(|| -(1.0 - random.f64()).ln())));
            deviations += seen.deviation() / 2_000.0;
        }
        assert!((0.85..1.1).contains(&deviations), "{deviations}");
        assert!(falls < 20, "{falls} in 2,000 rounds");
    }
}
