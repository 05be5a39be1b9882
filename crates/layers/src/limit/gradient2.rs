//! The limit algorithm `gradient2`, which compares a long-term average of the latency with the
//! latest latency. PURE.
//!
//! This follows Netflix's Gradient2. Each successful batch moves the limit L, if at least half of
//! the limit was in use:
//!
//! ```text
//! g = clamp(1.5 · long / short, 0.5, 1)       dimensionless; 1 while short ≤ 1.5 · long
//! L ← L + 0.2 · (g · L + 4 − L)               batches; 4 of them may queue
//! ```
//!
//! `long` (seconds) is a moving average of about 600 latencies, and `short` is the latest one. For
//! example, with `long` = 10 ms and `short` = 30 ms, g is 0.5, and a limit of 20 falls to 18.8.
//! While `long` is more than twice `short`, it decays faster.
//!
//! The algorithm ignores errors. In time, `long` also absorbs the queueing delay of a sustained
//! load, so under steady overload the limit drifts up.

use super::rule::{Bounds, Outcome, PUBLISHED_FIRST, Rule, Sample};

/// Span of the exponential moving average `long`, in samples.
const WINDOW: f64 = 600.0;
/// Number of initial samples for which `long` is a plain mean.
const WARM_UP: f64 = 10.0;
/// The factor by which `short` may exceed `long` without lowering the gradient.
const TOLERANCE: f64 = 1.5;
/// The number of batches that may queue at the upstream.
const QUEUE: f64 = 4.0;
/// The fraction of the distance to its target that the limit moves in one step.
const SMOOTHING: f64 = 0.2;
/// `long` is stale once it exceeds this multiple of `short`.
const STALE: f64 = 2.0;
/// Factor applied to a stale `long` with each sample.
const DECAY: f64 = 0.95;

/// Scales the limit by the ratio of the long-term latency to the latest one.
#[derive(Debug)]
pub(super) struct Gradient2 {
    bounds: Bounds,
    limit: f64,
    /// The long-term average of the latency, in seconds.
    long: f64,
    samples: f64,
}

impl Gradient2 {
    pub(super) fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            limit: bounds.clamp(PUBLISHED_FIRST),
            long: 0.0,
            samples: 0.0,
        }
    }
}

impl Rule for Gradient2 {
    fn learn(&mut self, sample: &Sample) {
        let short = sample.rtt().as_secs_f64();
        // An error's latency does not measure the work, and a latency of zero would cause a
        // division by zero.
        if sample.outcome != Outcome::Success || short == 0.0 {
            return;
        }
        self.samples += 1.0;
        self.long += match self.samples <= WARM_UP {
            true => (short - self.long) / self.samples,
            false => (short - self.long) * 2.0 / (WINDOW + 1.0),
        };
        if self.long / short > STALE {
            self.long *= DECAY;
        }
        if f64::from(sample.in_flight) < self.limit / 2.0 {
            return;
        }
        let gradient = (TOLERANCE * self.long / short).clamp(0.5, 1.0);
        let target = self.limit.mul_add(gradient, QUEUE);
        let limit = SMOOTHING.mul_add(target - self.limit, self.limit);
        self.limit = self.bounds.clamp(limit);
    }

    fn limit(&self) -> f64 {
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::rule::tests::sample, *};

    fn learn(rule: &mut Gradient2, ms: u64, outcome: Outcome) {
        rule.learn(&sample(Duration::from_millis(ms), 256, outcome));
    }

    #[test]
    fn a_steady_latency_raises_it_and_a_longer_one_lowers_it() {
        let mut rule = Gradient2::new(1, 256);
        for _ in 0..20 {
            learn(&mut rule, 10, Outcome::Success);
        }
        // 0.2 · 4 batches a sample, from 20.
        assert!((rule.limit() - 36.0).abs() < 1e-9, "{}", rule.limit());
        for _ in 0..20 {
            learn(&mut rule, 100, Outcome::Success);
        }
        assert!(rule.limit() < 12.0, "{}", rule.limit());
    }

    #[test]
    fn an_error_and_a_latency_of_nothing_leave_it_as_it_is() {
        let mut rule = Gradient2::new(1, 256);
        learn(&mut rule, 10, Outcome::Success);
        let before = rule.limit();
        learn(&mut rule, 10_000, Outcome::TimedOut);
        learn(&mut rule, 1, Outcome::Failed);
        learn(&mut rule, 0, Outcome::Success);
        assert_eq!(rule.limit(), before);
    }
}
