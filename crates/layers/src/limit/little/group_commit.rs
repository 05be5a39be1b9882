//! Detects a *group commit*: an upstream, such as a Raft group, that commits all waiting requests
//! with one sync. Further batches in flight cost such an upstream nothing, so the default rule then
//! sends several in each round trip. All times are in seconds. PURE (no clock, IO or async).
//!
//! With one batch in flight, a group commit looks like a single worker behind a fleet's queue. A
//! *test* of two pairs of batches distinguishes them:
//!
//! 1. The second batch follows the first closely. A group commit answers both together, and a
//!    single worker answers them one after the other.
//! 2. The second batch follows late. A group commit answers it separately, with the next commit.
//!    This rules out a server that replies only once its queue is empty, which answers both pairs
//!    together.
//!
//! For example, at a latency of 100 ms the batches of the pairs are sent 15 ms and 60 ms apart. If
//! the test passes, batches are then sent every 12.5 ms. If it fails, a *rest* of some replies
//! precedes the next test.

use std::time::Instant;

use crate::limit::{Outcome, Sample};

/// Number of batches to send in each round trip to an upstream with a group commit.
const WIDTH: f64 = 8.0;
/// Minimum latency at which a group commit is tested for or used. At a quicker upstream, waiting
/// for a reply costs a call little, and makes batches larger.
const MIN_LATENCY: f64 = 0.05;
/// The gap between batches until the first reply, if the policy declares a group commit.
const COLD_GAP: f64 = 0.15;
/// No test begins once the latency reaches this fraction of the timeout, because a fleet's extra
/// batches could then make calls time out.
const MAX_LATENCY_OF_TIMEOUT: f64 = 0.25;
/// Gap between the two batches of `Pair::Soon`, as a fraction of the mean latency.
const SOON_OF_LATENCY: f64 = 0.15;
/// Gap between the two batches of `Pair::Late`, as a fraction of the mean latency.
const LATE_OF_LATENCY: f64 = 0.6;
/// Maximum gap between two replies that count as together, as a fraction of the gap between their
/// requests. `TOGETHER` must be met too.
const TOGETHER_OF_GAP: f64 = 0.05;
/// Maximum gap between two replies that count as together, in seconds. `TOGETHER_OF_GAP` must be
/// met too.
const TOGETHER: f64 = 0.003;
/// A detected group commit lapses once the mean latency has risen by this factor.
const TOLERANCE: f64 = 1.5;
/// Number of consecutive overlapping batches that may be answered apart before a detected group
/// commit lapses.
const MAX_APART: u32 = 12;
/// The weight of the newest reply in the mean latency.
const GAIN: f64 = 0.3;
/// Upper bound of the random rest before the first test, in replies.
const FIRST_REST: u32 = 4;
/// Factor by which the upper bound of the rest grows after each failed test.
const BACKOFF: u32 = 4;
/// Cap on the rest between two tests, in replies.
const MAX_REST: u32 = 256;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Pair {
    Soon,
    Late,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// The next test begins after this many further replies.
    Resting {
        replies: u32,
    },
    Due(Pair),
    /// The second batch of the pair was sent at this time.
    Sent(Pair, Instant),
    /// The test passed at this mean `latency`. `apart` counts the overlapping batches that were
    /// answered separately since two replies last arrived together.
    Found {
        latency: f64,
        apart: u32,
    },
    /// The policy declares a group commit, so no test is needed.
    Declared,
}

#[derive(Debug)]
pub(super) struct GroupCommit {
    stage: Stage,
    /// The upper bound of the next rest, in replies.
    rest: u32,
    /// The smoothed latency.
    mean: f64,
    last_sent: Option<Instant>,
    last_reply: Option<Sample>,
}

impl GroupCommit {
    pub(super) const fn new() -> Self {
        Self {
            stage: Stage::Resting { replies: 0 },
            rest: FIRST_REST,
            mean: 0.0,
            last_sent: None,
            last_reply: None,
        }
    }

    pub(super) fn is_declared(&self) -> bool {
        self.stage == Stage::Declared
    }

    pub(super) fn declare(&mut self, is_declared: bool) {
        if is_declared {
            self.stage = Stage::Declared;
        } else if self.is_declared() {
            *self = Self::new();
        }
    }

    /// Returns whether a test pair is in flight. Its replies must not be taken as evidence of
    /// parallel workers.
    pub(super) const fn is_testing(&self) -> bool {
        matches!(self.stage, Stage::Sent(..))
    }

    /// Returns how long after the previous batch the next one may be sent, however many are
    /// unanswered. Returns `None` if the normal pacing applies.
    pub(super) fn gap(&self) -> Option<f64> {
        let of_latency = match self.stage {
            Stage::Resting { .. } | Stage::Sent(..) => return None,
            Stage::Declared if self.last_reply.is_none() => return Some(COLD_GAP),
            Stage::Due(Pair::Soon) => SOON_OF_LATENCY,
            Stage::Due(Pair::Late) => LATE_OF_LATENCY,
            Stage::Found { .. } | Stage::Declared => 1.0 / WIDTH,
        };
        (self.mean >= MIN_LATENCY).then_some(of_latency * self.mean)
    }

    /// Returns the lowest limit that lets batches be sent at the spacing of `gap`, or 0 if `gap` is
    /// `None`.
    pub(super) fn limit(&self) -> f64 {
        match self.stage {
            _ if self.gap().is_none() => 0.0,
            Stage::Due(_) => 2.0,
            _ => TOLERANCE * WIDTH,
        }
    }

    pub(super) fn on_sent(&mut self, now: Instant) {
        let follows_another = self.last_sent.replace(now) > self.last_reply.map(|reply| reply.sent);
        if follows_another && let Stage::Due(pair) = self.stage {
            self.stage = Stage::Sent(pair, now);
        }
    }

    pub(super) fn learn(&mut self, sample: &Sample, timeout: f64) {
        let rtt = sample.rtt().as_secs_f64();
        let Some(last) = self.last_reply.replace(*sample) else {
            self.mean = rtt;
            return self.begin_rest(sample);
        };
        self.mean += GAIN * (rtt - self.mean);
        let is_together = are_together(&last, sample);
        let has_room =
            (MIN_LATENCY..MAX_LATENCY_OF_TIMEOUT * timeout).contains(&rtt.max(self.mean));
        self.stage = match self.stage {
            Stage::Resting { replies: 0 } if has_room => Stage::Due(Pair::Soon),
            Stage::Resting { replies } if has_room => Stage::Resting {
                replies: replies - 1,
            },
            Stage::Resting { .. } | Stage::Declared => return,
            _ if sample.outcome == Outcome::TimedOut => return self.begin_rest(sample),
            Stage::Due(_) if has_room => return,
            Stage::Sent(_, second) if sample.sent.max(last.sent) < second => return,
            // The second batch overtook the first. Wait for the first one's reply, which may be
            // right behind.
            Stage::Sent(_, second) if sample.sent == second && last.now <= second => return,
            Stage::Sent(Pair::Soon, _) if is_together => Stage::Due(Pair::Late),
            Stage::Sent(Pair::Late, _) if !is_together => Stage::Found {
                latency: self.mean,
                apart: 0,
            },
            Stage::Found { latency, apart }
                if self.mean < TOLERANCE * latency && apart < MAX_APART =>
            {
                let overlaps = sample.sent < last.now;
                let apart = if is_together {
                    0
                } else {
                    apart + u32::from(overlaps)
                };
                Stage::Found { latency, apart }
            }
            _ => return self.begin_rest(sample),
        };
    }

    /// Begins a rest of random length, so that the tests of a fleet's sidecars do not coincide. The
    /// microseconds of the sample's latency serve as the random number.
    fn begin_rest(&mut self, sample: &Sample) {
        if self.stage != Stage::Declared {
            let replies = sample.rtt().subsec_micros() % self.rest;
            self.stage = Stage::Resting { replies };
            self.rest = (self.rest * BACKOFF).min(MAX_REST);
        }
    }
}

fn are_together(first: &Sample, second: &Sample) -> bool {
    let gap = first.sent.max(second.sent) - first.sent.min(second.sent);
    let apart = second.now.saturating_duration_since(first.now);
    apart.as_secs_f64() < TOGETHER.min(TOGETHER_OF_GAP * gap.as_secs_f64())
}
