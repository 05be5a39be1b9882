//! How long the next batch will take, and how certain that is. PURE.
//!
//! This keeps a smoothed mean R of the latency from sending to answer and a smoothed mean
//! distance D from it, both in seconds, as TCP does for its retransmission timer (Jacobson,
//! 1988). An answer later than `R + 4·D` is rare, and so is one sooner than `R − 2·D`. Both
//! are measured, so they include the batch size and the queue upstream that the present
//! limit leads to: they are asked for under load, and batches are full then.

use std::time::{Duration, Instant};

use crate::batch::settings::after;

/// The weights of the newest latency in the mean and in the distance.
const MEAN_GAIN: f64 = 0.125;
const DISTANCE_GAIN: f64 = 0.25;
/// How many distances above and below the mean hardly any answer lies. A latency cannot be
/// as far below its mean as above it.
const LATE: f64 = 4.0;
const SOON: f64 = 2.0;
/// A latency counts as at most this many times the longest usual one, plus this many
/// seconds. One batch that was lost says nothing about the next, and if all are slower from
/// now on, a few latencies are enough to show it.
const OUTLIER: (f64, f64) = (8.0, 0.002);
/// Of this many first latencies, the least counts as the usual one: a cold upstream or a
/// new connection slows down every batch that is under way at the time.
pub(crate) const WARM_UP: u32 = 4;

/// The smoothed latency of batches that are alike. Until a few latencies are known,
/// [`soonest`](Self::soonest) and [`latest`](Self::latest) are zero.
#[derive(Debug, Default)]
pub(crate) struct SmoothedLatency {
    known: u32,
    mean: f64,
    distance: f64,
}

impl SmoothedLatency {
    /// Learns that a batch was answered `rtt` after it was sent.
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

    /// The smoothed latency, known from the first answer on.
    pub(crate) fn mean(&self) -> Duration {
        Duration::from_secs_f64(self.mean)
    }

    /// The latency within which nearly every answer comes.
    pub(crate) fn latest(&self) -> Duration {
        self.once_known(self.mean + LATE * self.distance)
    }

    /// The latency before which hardly any answer comes.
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

/// What a sealing has to know about the upstream, to tell which entries cannot be served in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LatencyEstimate {
    /// An answer sooner than this is rare.
    pub soonest: Duration,
    /// An answer later than this is rare.
    pub latest: Duration,
    /// Nothing is in flight that would show whether these latencies still hold.
    pub idle: bool,
}

/// The batches of one window that are in flight, and the latency of those before them.
/// Batches of other windows do not count: one caller's may be heavy and the next one's
/// light, although they call the same method.
#[derive(Debug, Default)]
pub struct InFlightBatches {
    latency: SmoothedLatency,
    last: Duration,
    in_flight: u32,
    /// When the last of them was sent.
    sent: Option<Instant>,
}

impl InFlightBatches {
    /// A batch leaves now.
    pub const fn send(&mut self, now: Instant) {
        self.in_flight += 1;
        self.sent = Some(now);
    }

    /// A batch has ended; `rtt` is its latency, if that shows how long batches take. It may
    /// have left an earlier window of this partition, collected since. Returns how long the
    /// next batch takes, on average and at most.
    pub fn end(&mut self, rtt: Option<Duration>) -> (Duration, Duration) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(rtt) = rtt {
            self.latency.learn(rtt);
            self.last = rtt;
        }
        (self.latency.mean(), self.latency.latest())
    }

    /// The latency that the next batch is as likely to exceed as not. The mean lags while batches grow.
    pub(crate) fn likely(&self) -> Duration {
        self.latency.mean().max(self.last)
    }

    /// What a batch that leaves now can expect.
    #[must_use]
    pub fn estimate(&self, now: Instant) -> LatencyEstimate {
        let latest = self.latency.latest();
        // A batch that hangs shows nothing.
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
