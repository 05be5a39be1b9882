//! The least latency: the time that the upstream's work takes without a queue. Only this file changes it.
//! All times are in seconds. PURE.
//!
//! | replies | are | so the least latency |
//! |---|---|---|
//! | two quicker successes in a row | the work | falls to the slower one |
//! | two that ran side by side, with few in flight | the work | rises by up to 3 % |
//! | slower for a long time, after a past that rules out a crowd | a slowdown | rises to their mean |

use std::time::Duration;

use self::slowdown::Slowdown;
use crate::limit::{Profile, Sample};

mod slowdown;

/// Parallel replies raise the least latency by at most this fraction in a round trip.
const GRADUAL_RISE: f64 = 0.03;
/// This number of batches in flight cannot be the cause of a long queue.
const FEW_IN_FLIGHT: u32 = 3;

/// What the replies up to the latest one show of a queue, if the least latency is right.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSigns {
    /// The smoothed queueing delay.
    pub(super) delay: f64,
    /// Whether the latest reply has hardly queued.
    pub(super) is_prompt: bool,
    pub(super) is_parallel: bool,
    /// The latest replies in a row that showed no queue, also at a server that seems serial.
    pub(super) flat_replies: u32,
}

#[derive(Debug, Default)]
pub(super) struct LeastLatency {
    seconds: Option<f64>,
    last_success: f64,
    slowdown: Slowdown,
}

impl LeastLatency {
    pub(super) const fn seconds(&self) -> Option<f64> {
        self.seconds
    }

    /// The latency of the latest success; 0 before the first.
    pub(super) const fn last_success(&self) -> f64 {
        self.last_success
    }

    /// Assumes a profile's `latency` until the first success.
    pub(super) const fn expect(&mut self, latency: Duration) {
        self.seconds = Some(latency.as_secs_f64());
    }

    /// Weighs the first success against the profile. It took `rtt`, or `net` without its further entries.
    ///
    /// At a single worker, what exceeds the profile is probably a fleet's queue. But production may also be
    /// slower than staging, so that is assumed only where a low limit costs little, and for half of `rtt` at most.
    pub(super) fn start_from(
        &mut self,
        profile: Profile,
        has_cheap_entries: bool,
        net: f64,
        rtt: f64,
    ) {
        if self.last_success > 0.0 {
            return;
        }
        let mut least = net;
        if has_cheap_entries && !profile.is_parallel() {
            least = least.min(profile.latency().as_secs_f64());
        }
        self.seconds = Some(least.max(rtt / 2.0));
    }

    /// A single quick reply may be luck, so it takes two in a row to lower the least latency.
    pub(super) fn on_success(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        let twice = rtt.max(std::mem::replace(&mut self.last_success, rtt));
        self.seconds = Some(self.seconds.map_or(rtt, |least| least.min(twice)));
    }

    /// Two requests ran side by side, and the `quicker` one took this long without its further entries.
    pub(super) fn on_parallel_pair(&mut self, quicker: f64, in_flight: u32) {
        if let Some(least) = self.seconds
            && in_flight <= FEW_IN_FLIGHT
        {
            let risen = least * (1.0 + GRADUAL_RISE / f64::from(in_flight.max(1)));
            self.seconds = Some(least.max(risen.min(quicker)));
        }
    }

    /// Returns whether a lasting slowdown has raised the least latency, to `slow` or more.
    pub(super) fn follow_slowdown(
        &mut self,
        sample: &Sample,
        queue: QueueSigns,
        slow: f64,
    ) -> bool {
        let risen = self
            .seconds
            .and_then(|least| self.slowdown.learn(sample, least, queue, slow));
        self.seconds = risen.or(self.seconds);
        risen.is_some()
    }
}
