//! The `vegas` algorithm, which estimates from the least latency how many batches queue at the
//! upstream. PURE.
//!
//! This follows Netflix's concurrency-limits. By Little's law, the upstream is working on
//! `L·rtt0/rtt` of the L batches in flight, and the rest are queued:
//!
//! ```text
//! Q = L · (1 − rtt0 / rtt)           batches; rtt0 is the least latency seen, seconds
//! Q ≤ s        L ← L + 6·s           s = max(1, log10 L), the step
//! Q < 3·s      L ← L + s
//! Q > 6·s      L ← L − s
//! ```
//!
//! For example, with L = 20, rtt0 = 10 ms and rtt = 20 ms, Q is 10 and s is 1.3, so L falls to
//! 18.7.
//!
//! Every 15·L to 30·L samples, a *probe* replaces rtt0 with the latest sample. Under load, that
//! sample includes the queueing delay, so the limit then maintains that queue.

use super::rule::{Bounds, Outcome, PUBLISHED_FIRST, Rule, Sample};

/// Queue length below which the limit rises, in steps.
const ALPHA: f64 = 3.0;
/// Queue length above which the limit falls, in steps. It is also the number of steps by which the
/// limit rises while the queue is at most one step.
const BETA: f64 = 6.0;
/// Maximum number of samples between two probes, as a multiple of the limit.
const PROBE_MULTIPLIER: f64 = 30.0;
/// 1/φ. Its multiples modulo 1 are evenly spread, so they give jitter without a random number
/// generator. The jitter is meant to keep sidecars from probing in step, but every process draws
/// the same sequence.
const GOLDEN: f64 = 0.618_033_988_749_894_9;

/// The Vegas rule, which keeps a few batches queued at the upstream.
#[derive(Debug)]
pub(super) struct Vegas {
    bounds: Bounds,
    limit: f64,
    /// The least latency since the last probe, in seconds. 0 before the first sample.
    rtt0: f64,
    samples: f64,
    probes: f64,
}

impl Vegas {
    pub(super) fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            limit: bounds.clamp(PUBLISHED_FIRST),
            rtt0: 0.0,
            samples: 0.0,
            probes: 0.0,
        }
    }

    /// Returns the number of samples between two probes: 15 to 30 times the limit.
    fn probe_after(&self) -> f64 {
        let jitter = (self.probes * GOLDEN).fract().mul_add(0.5, 0.5);
        jitter * PROBE_MULTIPLIER * self.limit
    }
}

impl Rule for Vegas {
    fn learn(&mut self, sample: &Sample) {
        let step = self.limit.log10().max(1.0);
        // Handle drops before using the latency. A rejection is quick, and as `rtt0` it would hold
        // the limit down until the next probe.
        if sample.outcome.is_drop() {
            self.limit = self.bounds.clamp(self.limit - step);
            return;
        }
        if sample.outcome != Outcome::Success {
            return; // Other errors may be quick too, so ignore their latency.
        }
        let rtt = sample.rtt().as_secs_f64();
        self.samples += 1.0;
        if self.samples >= self.probe_after() {
            self.samples = 0.0;
            self.probes += 1.0;
            self.rtt0 = rtt;
            return;
        }
        if self.rtt0 == 0.0 || rtt < self.rtt0 {
            self.rtt0 = rtt;
            return;
        }
        if f64::from(sample.in_flight) * 2.0 < self.limit {
            return;
        }
        let queue = (self.limit * (1.0 - self.rtt0 / rtt)).ceil();
        let limit = if queue <= step {
            BETA.mul_add(step, self.limit)
        } else if queue < ALPHA * step {
            self.limit + step
        } else if queue > BETA * step {
            self.limit - step
        } else {
            self.limit
        };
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

    fn learn(rule: &mut Vegas, ms: u64, outcome: Outcome) {
        rule.learn(&sample(Duration::from_millis(ms), 256, outcome));
    }

    #[test]
    fn it_rises_while_little_queues_and_falls_while_much_does() {
        let mut rule = Vegas::new(1, 256);
        learn(&mut rule, 10, Outcome::Success);
        assert_eq!(rule.limit(), 20.0, "the first latency is the least");
        learn(&mut rule, 10, Outcome::Success);
        // The limit rises by six steps of log10(20) = 1.30.
        assert!((rule.limit() - 27.806).abs() < 1e-3, "{}", rule.limit());
        let before = rule.limit();
        learn(&mut rule, 20, Outcome::Success);
        assert!(rule.limit() < before, "half of the limit queues");
    }

    #[test]
    fn a_quick_refusal_is_not_the_least_latency() {
        let mut rule = Vegas::new(1, 256);
        learn(&mut rule, 10, Outcome::Success);
        learn(&mut rule, 1, Outcome::Failed);
        learn(&mut rule, 1, Outcome::Exhausted);
        let before = rule.limit();
        assert!(before < 20.0);
        learn(&mut rule, 10, Outcome::Success);
        assert!(rule.limit() > before, "nothing queues at 10 ms");
    }
}
