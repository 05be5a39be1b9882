//! When a lasting queueing delay is the upstream's new least latency. All times are in seconds. PURE.
//!
//! With one batch in flight, a parallel server that has become slower looks like a pool that a fleet
//! crowds. Its past tells them apart. By Little's law, the latencies that end in a second add up to the
//! requests in flight. If this proxy kept a good part of one in flight and met no queue, the server has
//! about a worker for each proxy, so one batch from each cannot be the cause of a long queue.

use std::time::{Duration, Instant};

use crate::limit::Sample;

/// The requests in flight are a mean over about this number of seconds.
const MEAN_OVER: f64 = 4.0;
/// The upstream must have carried this number of them without a queue.
const MIN_CARRIED: f64 = 0.3;
/// The delay must last this long, and for this number of replies. Elections and most storms are shorter.
const MIN_DURATION: Duration = Duration::from_secs(15);
const MIN_REPLIES: u32 = 8;
/// The new latency is a mean over about this number of replies.
const MEAN_REPLIES: u32 = 16;

/// Successes in a row that were delayed although few batches were in flight.
#[derive(Debug)]
struct Streak {
    since: Instant,
    replies: u32,
    latency: f64,
    was_parallel: bool,
}

#[derive(Debug, Default)]
pub(super) struct Slowdown {
    /// The mean number of requests in flight, as of the last success.
    in_flight: f64,
    last_success: Option<Instant>,
    /// That number when replies last showed no queue.
    carried: f64,
    streak: Option<Streak>,
}

impl Slowdown {
    /// Learns from a success that showed no long delay, or one that this proxy may have caused.
    pub(super) fn on_usual(&mut self, sample: &Sample, is_flat: bool) {
        self.count(sample);
        self.streak = None;
        if is_flat {
            self.carried = self.in_flight;
        }
    }

    /// Learns from any other success. Returns the new least latency, if the upstream has become slower.
    pub(super) fn on_delayed(&mut self, sample: &Sample, is_parallel: bool) -> Option<f64> {
        self.count(sample);
        let streak = self.streak.get_or_insert(Streak {
            since: sample.now,
            replies: 0,
            latency: 0.0,
            was_parallel: false,
        });
        streak.replies = streak.replies.saturating_add(1);
        let weight = 1.0 / f64::from(streak.replies.min(MEAN_REPLIES));
        streak.latency += weight * (sample.rtt().as_secs_f64() - streak.latency);
        streak.was_parallel |= is_parallel;
        let has_lasted = sample.now >= streak.since + MIN_DURATION && streak.replies >= MIN_REPLIES;
        if !has_lasted || !streak.was_parallel || self.carried < MIN_CARRIED {
            return None;
        }
        // If it was a queue after all, the next rise would only follow that queue.
        self.carried = 0.0;
        self.streak.take().map(|streak| streak.latency)
    }

    fn count(&mut self, sample: &Sample) {
        let last = self.last_success.replace(sample.now).unwrap_or(sample.now);
        let elapsed = sample.now.saturating_duration_since(last).as_secs_f64();
        self.in_flight *= (-elapsed / MEAN_OVER).exp();
        self.in_flight += sample.rtt().as_secs_f64() / MEAN_OVER;
    }
}
