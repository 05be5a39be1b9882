//! Detects that a lasting queueing delay is really a slowdown of the upstream, so that
//! `LeastLatency` should adopt the new latency. All times are in seconds. PURE (no clock, IO or
//! async).
//!
//! With one batch in flight, a parallel server that has become slower looks like a worker pool that
//! a fleet has overloaded. The earlier load distinguishes them. Suppose that this proxy kept a good
//! part of one request in flight on average, and met no queue. The server then has about one worker
//! for each proxy, so one batch from each proxy cannot cause a long queue.
//!
//! For example, 20 requests a second took 50 ms each without queueing, so by Little's law one was
//! in flight on average. If replies then take 200 ms for 15 s, with few batches in flight and signs
//! of parallel work, the least latency rises to 200 ms.

use std::time::{Duration, Instant};

use super::{FEW_IN_FLIGHT, QueueSigns};
use crate::limit::{Outcome, Sample};

/// Approximate span of the moving average of the requests in flight, in seconds.
const MEAN_OVER: f64 = 4.0;
/// Minimum mean number of requests in flight that the upstream must have carried without a queue,
/// before a delay can count as a slowdown.
const MIN_CARRIED: f64 = 0.3;
/// Number of consecutive flat replies after which the mean number of requests in flight counts as
/// carried without a queue.
const CARRIED_REPLIES: u32 = 8;
/// Minimum queueing delay of a slowdown, as a fraction of the least latency. Such a delay keeps a
/// window at its floor, where too few requests run side by side to raise the least latency
/// gradually.
const SLOWED_OF_LEAST: f64 = 0.6;
/// Minimum duration of a delay that counts as a slowdown. Leader elections and most load spikes are
/// shorter.
const MIN_DURATION: Duration = Duration::from_secs(15);
/// Minimum number of consecutive delayed successes that count as a slowdown.
const MIN_REPLIES: u32 = 8;
/// Approximate span of the moving average that gives the new least latency, in replies.
const MEAN_REPLIES: u32 = 16;

/// Consecutive successes that were delayed although few batches were in flight.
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
    /// The value of `in_flight` when replies last showed no queue.
    carried: f64,
    streak: Option<Streak>,
}

impl Slowdown {
    /// Returns the new least latency if the upstream has become slower than `least`. A latency
    /// below `slow` is ignored: it may be due to large batches, and waiting for it costs callers
    /// little.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        least: f64,
        queue: QueueSigns,
        slow: f64,
    ) -> Option<f64> {
        if sample.outcome != Outcome::Success {
            return None;
        }
        self.count(sample);
        // Once a streak has begun, any slow reply continues it. A scout that was in flight during
        // the change can make the delay look like the cost of entries, and not like queueing.
        let is_delayed =
            queue.delay > SLOWED_OF_LEAST * least || self.streak.is_some() && !queue.is_prompt;
        if is_delayed && sample.in_flight <= FEW_IN_FLIGHT {
            return self.on_delayed(sample, queue.is_parallel, slow);
        }
        self.streak = None;
        if queue.flat_replies >= CARRIED_REPLIES {
            self.carried = self.in_flight;
        }
        None
    }

    fn on_delayed(&mut self, sample: &Sample, is_parallel: bool, slow: f64) -> Option<f64> {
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
        if !has_lasted
            || streak.latency < slow
            || !streak.was_parallel
            || self.carried < MIN_CARRIED
        {
            return None;
        }
        // Require new evidence for another rise. If the delay was a queue after all, further rises
        // would only follow that queue.
        self.carried = 0.0;
        self.streak.take().map(|streak| streak.latency)
    }

    /// Updates the mean number of requests in flight. By Little's law, it is the sum of the
    /// latencies that end in one second.
    fn count(&mut self, sample: &Sample) {
        let last = self.last_success.replace(sample.now).unwrap_or(sample.now);
        let elapsed = sample.now.saturating_duration_since(last).as_secs_f64();
        self.in_flight *= (-elapsed / MEAN_OVER).exp();
        self.in_flight += sample.rtt().as_secs_f64() / MEAN_OVER;
    }
}
