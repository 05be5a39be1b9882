//! Estimates the range of the next batch's latency. The scheduler uses it to find the entries that
//! cannot be answered in time. PURE.
//!
//! The estimate is a smoothed mean R of the latency from sending to reply, and a smoothed mean
//! deviation D, both in seconds, as in TCP's retransmission timer (Jacobson, 1988). A reply later
//! than `R + 4·D` is rare, and so is one sooner than `R − 2·D`. For example, with R = 10 ms and D =
//! 2 ms, replies are expected after 6 to 18 ms.
//!
//! R and D are measured, so they reflect the batch size and the upstream's queue under the current
//! limit. That suits their use: the estimate is needed under load, when batches are full.

use std::time::{Duration, Instant};

use crate::batch::settings::after;

/// The weight of the newest sample in the mean.
const MEAN_GAIN: f64 = 0.125;
/// The weight of the newest sample in the deviation.
const DISTANCE_GAIN: f64 = 0.25;
/// Nearly all replies arrive between `SOON` deviations below the mean and `LATE` deviations above
/// it. The two differ because a latency cannot be as far below its mean as above it.
const LATE: f64 = 4.0;
const SOON: f64 = 2.0;
/// A sample is capped at the first number times `R + 4·D`, plus the second number in seconds. One
/// lost batch says nothing about the next, and a lasting slowdown still shows after a few samples.
const OUTLIER: (f64, f64) = (8.0, 0.002);
/// The number of initial samples, whose minimum becomes the mean. A cold upstream or a new
/// connection slows down every batch that is in flight at the time.
pub(crate) const WARM_UP: u32 = 4;

/// The smoothed latency of similar batches. Until `WARM_UP` samples are known,
/// [`soonest`](Self::soonest) and [`latest`](Self::latest) return zero.
#[derive(Debug, Default)]
pub(crate) struct SmoothedLatency {
    known: u32,
    mean: f64,
    distance: f64,
}

impl SmoothedLatency {
    /// Records that a batch was answered `rtt` after it was sent.
    pub(crate) fn learn(&mut self, rtt: Duration) {
        let rtt = rtt.as_secs_f64();
        if self.known < WARM_UP {
            let least = if self.known == 0 {
                rtt
            } else {
                rtt.min(self.mean)
            };
            (self.mean, self.distance) = (least, least / 2.0);
            self.known += 1;
            return;
        }
        let rtt = rtt.min(OUTLIER.0 * (self.mean + LATE * self.distance) + OUTLIER.1);
        self.distance += DISTANCE_GAIN * ((rtt - self.mean).abs() - self.distance);
        self.mean += MEAN_GAIN * (rtt - self.mean);
    }

    /// Returns the smoothed latency, which is known from the first reply on.
    pub(crate) fn mean(&self) -> Duration {
        Duration::from_secs_f64(self.mean)
    }

    /// Returns the latency that hardly any reply exceeds.
    pub(crate) fn latest(&self) -> Duration {
        self.once_known(self.mean + LATE * self.distance)
    }

    /// Returns the latency that nearly every reply exceeds.
    fn soonest(&self) -> Duration {
        self.once_known(self.mean - SOON * self.distance)
    }

    fn once_known(&self, seconds: f64) -> Duration {
        match self.known {
            ..WARM_UP => Duration::ZERO,
            _ => Duration::from_secs_f64(seconds.max(0.0)),
        }
    }
}

/// The expected latency of the next batch. A sealing uses it to drop the entries that cannot be
/// answered in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LatencyEstimate {
    /// A reply sooner than this is rare.
    pub soonest: Duration,
    /// A reply later than this is rare.
    pub latest: Duration,
    /// Whether no reply is expected that would correct these latencies: no batch is in flight, or
    /// the last one is overdue.
    pub idle: bool,
}

/// The number of one window's batches in flight, and the latency of its earlier batches. Each
/// window has its own estimate, because one caller's batches may be slow and another's quick,
/// although both call the same method.
#[derive(Debug, Default)]
pub struct InFlightBatches {
    latency: SmoothedLatency,
    last: Duration,
    in_flight: u32,
    /// When the last batch was sent.
    sent: Option<Instant>,
}

impl InFlightBatches {
    /// Records that a batch is sent at `now`.
    pub const fn send(&mut self, now: Instant) {
        self.in_flight += 1;
        self.sent = Some(now);
    }

    /// Records the end of a batch. `rtt` is its latency, or `None` if that does not show how long
    /// batches take. The batch may be from an earlier window of this partition that has since been
    /// removed.
    ///
    /// Returns the mean latency, and the latency that hardly any reply exceeds.
    pub fn end(&mut self, rtt: Option<Duration>) -> (Duration, Duration) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(rtt) = rtt {
            self.latency.learn(rtt);
            self.last = rtt;
        }
        (self.latency.mean(), self.latency.latest())
    }

    /// Returns an estimate of the next batch's median latency. It is at least the last sample,
    /// because the mean lags while batches grow.
    pub(crate) fn likely(&self) -> Duration {
        self.latency.mean().max(self.last)
    }

    /// Returns the expected latency of a batch that is sent at `now`.
    #[must_use]
    pub fn estimate(&self, now: Instant) -> LatencyEstimate {
        let latest = self.latency.latest();
        // A batch that hangs yields no sample, so it does not count as in flight.
        let hangs = self.sent.is_none_or(|sent| after(sent, latest) <= now);
        LatencyEstimate {
            soonest: self.latency.soonest(),
            latest,
            idle: self.in_flight == 0 || hangs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_steady_latency_leaves_no_doubt_and_a_scattered_one_leaves_room() {
        let (mut steady, mut scattered) = (SmoothedLatency::default(), SmoothedLatency::default());
        for n in 0..100 {
            steady.learn(10 * MS);
            scattered.learn(if n % 2 == 0 { 5 * MS } else { 15 * MS });
        }
        let close = |latency: Duration, to: Duration| latency.abs_diff(to) < MS;
        assert!(close(steady.soonest(), 10 * MS) && close(steady.latest(), 10 * MS));
        assert!(scattered.soonest() < 2 * MS, "{:?}", scattered.soonest());
        assert!(scattered.latest() > 25 * MS, "{:?}", scattered.latest());
    }

    #[test]
    fn one_batch_that_was_lost_says_little_and_a_few_slow_ones_say_it_all() {
        let mut latency = SmoothedLatency::default();
        (0..100).for_each(|_| latency.learn(5 * MS));
        latency.learn(20_000 * MS);
        assert!(latency.latest() < 60 * MS, "{:?}", latency.latest());
        (0..10).for_each(|_| latency.learn(500 * MS));
        assert!(latency.latest() > 500 * MS, "{:?}", latency.latest());
    }

    #[test]
    fn until_a_few_answers_are_known_nobody_is_too_late_and_then_the_quickest_counts() {
        let mut latency = SmoothedLatency::default();
        for slow in [1_000, 900, 10, 700] {
            assert_eq!([latency.soonest(), latency.latest()], [Duration::ZERO; 2]);
            latency.learn(slow * MS);
        }
        assert_eq!(latency.latest(), 30 * MS);
    }
}
