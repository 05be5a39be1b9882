//! The rule for calls with cheap entries, whose batch costs about what one call does. PURE.
//!
//! One batch may always be in flight, and it takes all that waits. That delays a call by at most a
//! round trip, and cannot overload an upstream that many proxies share. Further batches only save
//! latency, so they give way to any queue upstream:
//!
//! ```text
//! a partial batch follows the last one after   least latency / 8 + 3 × queueing delay
//! a full batch leaves at once, within          throughput × target latency + 1   (Little's law)
//! ```
//!
//! Idle time changes nothing.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use super::rule::{Bounds, Outcome, Rule, Sample};

/// No batch is presumed lost sooner. When a storm begins, a whole fleet's batches are late at once,
/// and each one that is sent past them lengthens the queue.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(2);

/// The most partial batches in one unloaded round trip.
const BATCHES_PER_ROUND_TRIP: f64 = 8.0;
/// A partial batch is held for so many queueing delays.
const HOLD_DELAYS: f64 = 3.0;
/// The timeout that is assumed for callers without a deadline.
const ASSUMED_TIMEOUT: Duration = Duration::from_secs(3);
/// A latency above this fraction of the timeout may be the queue of other proxies, even if it is the
/// least that this one has seen.
const SLOW_OF_TIMEOUT: f64 = 0.1;

/// The latency that full batches may cause. All proxies have the same, and so get equal shares.
const TARGET: Duration = Duration::from_millis(250);
/// The target is at most this fraction of the timeout, but at least so many unloaded latencies.
const TARGET_OF_TIMEOUT: f64 = 0.5;
const TARGET_OF_UNLOADED: f64 = 1.5;
/// The most permits that one reply adds.
const MAX_STEP: f64 = 2.0;

/// A refusal lowers the ceiling to this fraction of the batches in flight (AIMD).
const CEILING_DECREASE: f64 = 0.7;
/// The permits by which a success raises it.
const CEILING_INCREASE: f64 = 0.02;

/// A latency within this factor of the least one shows no queue.
const TOLERANCE: f64 = 1.1;
/// Replies this close came together, unless the upstream is itself that quick.
const TOGETHER: Duration = Duration::from_millis(2);
/// The fraction by which the least latency may rise in one round trip.
const LEAST_RISE: f64 = 0.03;
/// The weight of the newest sample in a moving average.
const GAIN: f64 = 0.25;
/// The part of the scatter that outlasts a reply which shows no parallel work.
const SCATTER_KEPT: f64 = 0.99;

/// Paces partial batches by the upstream's queue, and limits full ones by Little's law.
#[derive(Debug)]
pub(super) struct Paced {
    bounds: Bounds,
    latency: Latency,
    /// The limit for partial batches: one more than has been in flight without queueing.
    width: f64,
    /// The limit for all batches, by Little's law.
    limit: f64,
    /// The limit for all batches, by the upstream's refusals.
    ceiling: f64,
    bdp: f64,
    /// Whether any batch has ended.
    has_samples: bool,
}

impl Paced {
    pub(super) fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            latency: Latency::default(),
            width: 1.0,
            limit: bounds.min(),
            ceiling: bounds.max(),
            bdp: 0.0,
            has_samples: false,
        }
    }

    fn learn_width(&mut self, sample: &Sample, queued: f64) {
        let is_slow = sample.rtt() > timeout_of(sample).mul_f64(SLOW_OF_TIMEOUT);
        self.width = if is_slow || sample.outcome == Outcome::TimedOut {
            1.0
        } else if queued > 0.0 {
            // With two, one batch that hangs stops nobody.
            self.width.max(2.0)
        } else {
            self.width.max(f64::from(sample.in_flight) + 1.0)
        };
    }

    /// The steps of one round trip add up to a limit of `throughput × target + 1`.
    fn learn_limit(&mut self, sample: &Sample, queued: f64) {
        let rtt = sample.rtt().as_secs_f64();
        let target = TARGET.min(timeout_of(sample).mul_f64(TARGET_OF_TIMEOUT));
        let target = target
            .as_secs_f64()
            .max(TARGET_OF_UNLOADED * (rtt - queued));
        let step = if sample.outcome == Outcome::TimedOut {
            -1.0
        } else {
            (target / rtt - 1.0 + 1.0 / self.limit).min(MAX_STEP)
        };
        // An app-limited load does not show that more would fit (RFC 7661).
        let is_used = self.limit < 2.0 * f64::from(sample.in_flight + 1);
        if step < 0.0 || is_used {
            self.limit = self.bounds.clamp(self.limit + step);
        }
    }
}

fn timeout_of(sample: &Sample) -> Duration {
    sample
        .patience
        .map_or(ASSUMED_TIMEOUT, |patience| patience.length())
}

impl Rule for Paced {
    fn learn(&mut self, sample: &Sample) {
        self.has_samples = true;
        let in_flight = f64::from(sample.in_flight);
        let rtt = sample.rtt().as_secs_f64();
        match sample.outcome {
            Outcome::Unavailable => return,
            Outcome::Exhausted => {
                self.ceiling = self
                    .bounds
                    .clamp(self.ceiling.min(CEILING_DECREASE * in_flight));
                return;
            }
            // Its callers allowed less time than an idle upstream needs.
            Outcome::TimedOut
                if self
                    .latency
                    .unloaded()
                    .is_some_and(|unloaded| rtt < unloaded) =>
            {
                return;
            }
            Outcome::TimedOut | Outcome::Failed => {}
            Outcome::Success => self.ceiling = self.bounds.clamp(self.ceiling + CEILING_INCREASE),
        }
        // A clock that stood still shows no latency.
        if sample.rtt().is_zero() {
            return;
        }
        // The first reply has none to be compared with, and one that was overtaken is out of date.
        let is_news = self
            .latency
            .newest
            .is_some_and(|newest| newest.sent <= sample.sent);
        let queued = self.latency.learn(sample);
        if is_news {
            self.learn_width(sample, queued);
        }
        self.learn_limit(sample, queued);
        self.bdp += GAIN * (in_flight * (rtt - queued) / rtt - self.bdp);
    }

    fn gap(&self) -> Option<Duration> {
        let pace = self.latency.least? / BATCHES_PER_ROUND_TRIP;
        let hold = HOLD_DELAYS * self.latency.queued;
        Some(Duration::from_secs_f64(pace + hold).min(LOST_AFTER))
    }

    fn limit(&self) -> f64 {
        self.width.min(self.limit_if_full())
    }

    fn limit_if_full(&self) -> f64 {
        self.limit.min(self.ceiling)
    }

    fn is_rising(&self) -> bool {
        !self.has_samples && self.limit < self.bounds.max()
    }

    fn spread(&self) -> Option<f64> {
        Some(1.0)
    }

    fn entries(&self, _timeout: Option<Duration>) -> RangeInclusive<u32> {
        u32::MAX..=u32::MAX
    }

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        let unloaded = self.latency.unloaded();
        unloaded.map_or(0.0, |unloaded| 1.0 + self.latency.queued / unloaded)
    }
}

#[derive(Clone, Copy, Debug)]
struct RoundTrip {
    sent: Instant,
    ended: Instant,
}

/// Splits latencies into the unloaded part and the queueing delay. All times are in seconds.
#[derive(Debug, Default)]
struct Latency {
    /// The least latency of a success.
    least: Option<f64>,
    /// By how much latencies differ without a queue.
    scatter: f64,
    /// The smoothed queueing delay.
    queued: f64,
    /// Of the batches that have ended, the one that was sent last.
    newest: Option<RoundTrip>,
}

impl Latency {
    /// The longest latency that shows no queue.
    fn unloaded(&self) -> Option<f64> {
        Some(TOLERANCE * self.least? + 2.0 * self.scatter)
    }

    /// Returns the sample's queueing delay.
    fn learn(&mut self, sample: &Sample) -> f64 {
        let rtt = sample.rtt().as_secs_f64();
        if sample.outcome == Outcome::Success {
            self.least = Some(self.least.map_or(rtt, |least| least.min(rtt)));
            self.learn_scatter(sample);
        }
        let queued = self
            .unloaded()
            .map_or(0.0, |unloaded| (rtt - unloaded).max(0.0));
        if self.newest.is_none_or(|newest| newest.sent <= sample.sent) {
            self.queued += GAIN * (queued - self.queued);
            self.newest = Some(RoundTrip {
                sent: sample.sent,
                ended: sample.now,
            });
        }
        queued
    }

    /// One queue before one worker neither reorders replies nor sends two together. So the
    /// difference between such replies is no queueing, and only they may raise the least latency.
    fn learn_scatter(&mut self, sample: &Sample) {
        let (Some(least), Some(other)) = (self.least, self.newest) else {
            return;
        };
        let is_overtaken = sample.sent < other.sent;
        let together = TOGETHER.as_secs_f64().min(least / BATCHES_PER_ROUND_TRIP);
        if !is_overtaken && (sample.now - other.ended).as_secs_f64() >= together {
            self.scatter *= SCATTER_KEPT;
            return;
        }
        let rtt = sample.rtt().as_secs_f64();
        let other_rtt = (other.ended - other.sent).as_secs_f64();
        let apart = (rtt - other_rtt).abs();
        self.scatter += GAIN * (apart.min(2.0 * least) - self.scatter);
        if is_overtaken || apart < LEAST_RISE * rtt {
            let risen = least * (1.0 + LEAST_RISE / f64::from(sample.in_flight.max(1)));
            self.least = Some(least.max(risen.min(rtt).min(other_rtt)));
        }
    }
}
