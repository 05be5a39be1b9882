//! Detects that the least (queue-free) latency came from shortcuts that have since stopped, such as
//! an initial ping, or hits in a cache that was then flushed. `LeastLatency` then rises to the
//! latency of the work. All times are in seconds. PURE (no clock, IO or async).
//!
//! The rule mistakes such a *jump* in latency for a queue, and lowers the limit to 1. No reply can
//! then overtake another, so this detector relies on latencies alone. A fleet's queue can look the
//! same. A jump must therefore be larger than most such queues, and last longer than a pause of the
//! server. It must also be a clean step, whereas a queue builds up, overshoots, and settles once
//! all sidecars are at their floor.
//!
//! For example, many cache hits have taken 1 ms, and after a flush every reply takes 100 ms. After
//! four such round trips, the least latency rises to 100 ms.

use std::time::Instant;

use super::{ENTRIES_MARGIN, FEW_IN_FLIGHT, Workers, is_far_above};
use crate::limit::{Outcome, Sample};

/// Minimum latency of a jump, as a multiple of the least latency.
const OF_LEAST: f64 = 18.0;

/// The conditions, besides `OF_LEAST`, that slow replies must meet to refute the least latency.
struct Proof {
    /// Their minimum mean latency.
    seconds: f64,
    /// The minimum number of round trips for which they must last.
    round_trips: u32,
}

/// The proof needed to refute a least latency that rests on more than [`FEW_REPLIES`].
const AGAINST_MANY: Proof = Proof {
    seconds: 0.085,
    round_trips: 4,
};
/// The proof needed to refute a least latency that rests on at most [`FEW_REPLIES`].
const AGAINST_FEW: Proof = Proof {
    seconds: 0.02,
    round_trips: 2,
};
/// Maximum number of successes near the least latency for which [`AGAINST_FEW`] is enough to refute
/// it.
const FEW_REPLIES: u32 = 2;
/// Minimum number of requests in flight that show parallel workers, if they take about the same
/// time.
const PARALLEL_IN_FLIGHT: u32 = 8;
/// Approximate span of a streak's mean latency, in replies.
const MEAN_REPLIES: u32 = 8;
/// The least latency rises to a streak's quickest reply, but at least to this fraction of the
/// streak's mean.
const MIN_RISE_OF_MEAN: f64 = 0.4;
/// A streak counts as a queue if its peak exceeds this multiple of its lowest latency, unless its
/// latencies merely vary at random.
const PEAK_OF_LEAST: f64 = 1.5;
/// Factor by which a latency must differ from the previous one, against the current trend, to count
/// as a reversal.
const REVERSAL: f64 = 1.15;
/// Minimum number of reversals for a streak's latencies to count as random variation.
const MIN_REVERSALS: f64 = 3.0;
/// Minimum share of a streak's replies that must be reversals for its latencies to count as random
/// variation.
const REVERSED_SHARE: f64 = 0.15;

/// Consecutive successes that were far slower than the least latency.
#[derive(Debug)]
struct Streak {
    /// When the streak's first reply arrived.
    began: Instant,
    /// The latency of the first reply.
    first: f64,
    replies: u32,
    least: f64,
    mean: f64,
    last: f64,
    last_sent: Instant,
    /// The highest latency per call, leaving out replies that were overtaken or that a pause of the
    /// server may explain.
    peak: f64,
    /// Whether a request that counts towards `peak` timed out, well above the mean latency.
    has_timed_out: bool,
    is_falling: bool,
    reversals: f64,
    /// The number of round trips for which replies have been slow enough for a jump. All replies
    /// that one pause delayed count as a single round trip.
    round_trips: u32,
    round_began: Instant,
    /// Whether a reply was slower than its batch's size and this proxy's other batches can explain.
    is_unexplained: bool,
    /// The most batches that were in flight without a sign of queueing, in the first round trip.
    carried: u32,
    was_reordered: bool,
}

#[derive(Debug, Default)]
pub(super) struct Jump {
    /// The number of successes near the least latency.
    confirmations: u32,
    streak: Option<Streak>,
}

impl Jump {
    pub(super) const fn clear(&mut self) {
        self.streak = None;
    }

    /// Learns from a success or a timeout of a batch with this number of `calls`. If `least` turns
    /// out to have come from shortcuts, returns the latency of the work and the evidence of
    /// parallel workers.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        least: f64,
        calls: f64,
        has_free_entries: bool,
    ) -> Option<(f64, Workers)> {
        let calls = if has_free_entries { 1.0 } else { calls };
        if let Some(streak) = &mut self.streak {
            streak.learn_peak(sample, calls);
        }
        if sample.outcome != Outcome::Success {
            return None;
        }
        let rtt = sample.rtt().as_secs_f64();
        if !is_far_above(rtt, least) {
            self.confirmations = self.confirmations.saturating_add(1);
            self.streak = None;
            return None;
        }
        let proof = if self.confirmations <= FEW_REPLIES {
            AGAINST_FEW
        } else {
            AGAINST_MANY
        };
        let far = (OF_LEAST * least).max(proof.seconds);
        let streak = self.streak.get_or_insert_with(|| Streak::new(sample));
        streak.is_unexplained |=
            sample.in_flight <= FEW_IN_FLIGHT && rtt > far.max(ENTRIES_MARGIN * calls * least);
        streak.add(sample, far);
        if streak.round_trips < proof.round_trips
            || !streak.is_unexplained
            || streak.is_queue(has_free_entries)
        {
            return None;
        }
        // With free entries, one batch in flight can carry any load, and a fleet may depend on that
        // low limit. So keep a well-confirmed estimate, unless there is a backlog or several
        // requests ran side by side.
        let gains_little =
            has_free_entries && streak.carried <= FEW_IN_FLIGHT && !sample.is_pressed();
        if gains_little && self.confirmations > FEW_REPLIES {
            return None;
        }
        let streak = self.streak.take()?;
        let work = streak.least.max(MIN_RISE_OF_MEAN * streak.mean.min(rtt));
        Some((work, streak.workers()))
    }
}

impl Streak {
    fn new(first: &Sample) -> Self {
        let rtt = first.rtt().as_secs_f64();
        Self {
            began: first.now,
            first: rtt,
            replies: 0,
            least: rtt,
            mean: rtt,
            last: rtt,
            last_sent: first.sent,
            peak: 0.0,
            has_timed_out: false,
            is_falling: false,
            reversals: 0.0,
            round_trips: 0,
            round_began: first.sent,
            is_unexplained: false,
            carried: 0,
            was_reordered: false,
        }
    }

    const fn workers(&self) -> Workers {
        if self.carried >= PARALLEL_IN_FLIGHT {
            Workers::Many
        } else if self.was_reordered {
            Workers::Several
        } else {
            Workers::Unknown
        }
    }

    fn learn_peak(&mut self, sample: &Sample, calls: f64) {
        let rtt = sample.rtt().as_secs_f64();
        // After a pause, the first request has waited longest. In a growing queue, later ones wait
        // longer.
        let may_be_pause = sample.sent < self.began && rtt <= self.first;
        let is_overtaken = sample.sent < self.last_sent;
        if !may_be_pause && !is_overtaken {
            self.peak = self.peak.max(rtt / calls);
            self.has_timed_out |=
                sample.outcome == Outcome::TimedOut && rtt / calls > PEAK_OF_LEAST * self.mean;
        }
    }

    /// Returns whether the streak looks like a queue rather than a step. With free entries, a limit
    /// that is too low costs little, so even randomly varying latencies count as a queue.
    fn is_queue(&self, has_free_entries: bool) -> bool {
        let scatters =
            self.reversals >= MIN_REVERSALS.max(REVERSED_SHARE * f64::from(self.replies));
        self.peak > PEAK_OF_LEAST * self.least
            && (!scatters || has_free_entries || self.has_timed_out)
    }

    /// Adds a success to the streak. `far` is the latency above which replies count towards a jump.
    fn add(&mut self, sample: &Sample, far: f64) {
        let rtt = sample.rtt().as_secs_f64();
        self.replies = self.replies.saturating_add(1);
        self.mean += (rtt - self.mean) / f64::from(self.replies.min(MEAN_REPLIES));
        self.least = self.least.min(rtt);
        let step = if self.is_falling {
            rtt / self.last
        } else {
            self.last / rtt
        };
        if step > REVERSAL {
            self.is_falling = !self.is_falling;
            self.reversals += 1.0;
        }
        self.last = rtt;
        self.was_reordered |= sample.sent < self.last_sent;
        if rtt < PEAK_OF_LEAST * self.least && sample.sent < self.began {
            self.carried = self.carried.max(sample.in_flight);
        }
        self.last_sent = self.last_sent.max(sample.sent);
        if self.mean < far {
            self.round_trips = 0;
            self.is_unexplained = false;
        } else if rtt > far && sample.sent >= self.round_began {
            self.round_trips = self.round_trips.saturating_add(1);
            self.round_began = sample.now;
        }
    }
}
