//! Estimates the *least latency*: the time that the upstream's work takes without a queue. The
//! default rule measures queueing against this value, and only this file changes it. All times are
//! in seconds. PURE (no clock, IO or async).
//!
//! The quickest reply is a poor estimate, because cache hits, validation errors and pings skip the
//! work and its queue. Such a reply is a *shortcut*, and no latency estimator learns from it.
//!
//! | observation | effect on the least latency | file |
//! |---|---|---|
//! | A reply is far quicker than the estimate. | None: it is a shortcut. | |
//! | Nearly all replies are such quick successes. | Falls to them. | `shortcuts.rs` |
//! | Two consecutive successes are somewhat quicker. | Falls to the slower of the two. | |
//! | Two slower requests ran side by side, with few in flight. | Rises by up to 3 %. | |
//! | Far quicker replies overtake slow ones, with no latencies in between. | Rises to the slow ones. | `gap.rs` |
//! | Replies are many times slower for some round trips, with few in flight. | Rises to them. | `jump.rs` |
//! | Replies stay slower for long, and a fleet's queue is ruled out. | Rises to them. | `slowdown.rs` |
//! | A reply is slower than the only proxy's open requests can explain. | Is measured again. | `bound.rs` |

use std::time::Duration;

pub(super) use self::bound::{Correction, Expected};
use self::{bound::Bound, gap::Gap, jump::Jump, shortcuts::Shortcuts, slowdown::Slowdown};
use crate::limit::{Outcome, Patience, Profile, Sample, overlap::Overlap, state::Verdict};

mod bound;
mod gap;
mod jump;
mod shortcuts;
mod slowdown;

/// A success can be a shortcut only if it takes less than this fraction of the least latency.
/// Smaller differences are treated as normal variation.
const SHORTCUT_OF_LEAST: f64 = 0.25;
/// An error is a shortcut if it takes less than this fraction of the least latency. Ignoring an
/// error cannot hide a quicker server, so the margin is smaller than for a success.
const REJECTION_OF_LEAST: f64 = 0.75;
/// A latency is *far above* another if it exceeds this multiple of it, plus `TIMER_NOISE`. If the
/// least latency rises by that much, replies at its old value count as shortcuts.
const FAR_ABOVE: f64 = 5.0;
/// Allowance for timer noise in the test whether one latency is far above another, in seconds.
const TIMER_NOISE: f64 = 0.005;
/// A slow success is treated as a long poll if it takes more than this fraction of the timeout of
/// the quick calls that arrived meanwhile.
const POLL_OF_TIMEOUT: f64 = 0.7;
/// A batch's size explains a latency of up to this multiple of the time that its calls would take
/// one after another.
const ENTRIES_MARGIN: f64 = 2.0;
/// Replies that ran side by side raise the least latency by about this fraction in a round trip, at
/// most.
const GRADUAL_RISE: f64 = 0.03;
/// With at most this many batches in flight, this proxy cannot be the cause of a long queue.
const FEW_IN_FLIGHT: u32 = 3;

fn is_far_above(slow: f64, quick: f64) -> bool {
    slow > FAR_ABOVE * quick + TIMER_NOISE
}

/// The detector that raised the least latency, after finding that it had come from shortcuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rise {
    Gap,
    Jump(Workers),
}

/// The evidence of parallel workers among the slow replies of a jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workers {
    Unknown,
    /// One reply overtook another.
    Several,
    /// Many requests in flight took about the same time.
    Many,
}

/// The rule's other estimates at the time of a reply, which are needed to judge that reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct RuleEstimates {
    pub(super) has_free_entries: bool,
    pub(super) is_congested: bool,
    pub(super) is_serial: bool,
    /// The callers' timeout.
    pub(super) timeout: f64,
}

/// The signs of a queue in the replies so far, assuming that the least latency is right.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSigns {
    /// The smoothed queueing delay.
    pub(super) delay: f64,
    /// Whether the latest reply has hardly queued.
    pub(super) is_prompt: bool,
    pub(super) is_parallel: bool,
    /// The number of consecutive replies that showed no queue. Unlike `Latency::flat`, this also
    /// counts them at an upstream that seems serial.
    pub(super) flat_replies: u32,
}

#[derive(Debug, Default)]
pub(super) struct LeastLatency {
    seconds: Option<f64>,
    last_success: f64,
    /// The latency of the latest success that was a shortcut.
    last_shortcut: f64,
    /// The entries of the smallest batch that did the work.
    fewest_entries: Option<u32>,
    shortcuts: Shortcuts,
    bound: Bound,
    gap: Gap,
    jump: Jump,
    slowdown: Slowdown,
    last_rise: Option<Rise>,
    /// The arrival time and deadline from the latest success that was not far above the least
    /// latency.
    quick_callers: Option<Patience>,
}

impl LeastLatency {
    pub(super) const fn seconds(&self) -> Option<f64> {
        self.seconds
    }

    /// Returns the latency of the latest success that did the work, or 0 before the first.
    pub(super) const fn last_success(&self) -> f64 {
        self.last_success
    }

    /// Returns the latency below which a batch of `entries` may be a shortcut, or 0 before the
    /// first success.
    pub(super) fn shortcut_below(&self, entries: u32) -> f64 {
        let (Some(least), Some(fewest)) = (self.seconds, self.fewest_entries) else {
            return 0.0;
        };
        // A batch that is smaller than any before may be quick merely because it is small, so scale
        // the threshold down.
        let size = (f64::from(entries) / f64::from(fewest)).min(1.0);
        SHORTCUT_OF_LEAST * size * least
    }

    pub(super) const fn last_rise(&self) -> Option<Rise> {
        self.last_rise
    }

    pub(super) fn are_shortcuts_common(&self) -> bool {
        self.shortcuts.are_common()
    }

    /// Decides whether a reply did the work or was a shortcut, and corrects the least latency if
    /// the reply refutes it. Call this before any other estimator sees the reply.
    pub(super) fn judge(&mut self, sample: &Sample, beliefs: RuleEstimates) -> Verdict {
        let bound = match (sample.outcome, self.seconds) {
            (Outcome::Failed, Some(least)) => REJECTION_OF_LEAST * least,
            _ => self.shortcut_below(sample.entries),
        };
        let is_quick = sample.rtt().as_secs_f64() < bound;
        if is_quick && self.shortcuts.may_include(sample) {
            self.judge_quick(sample, beliefs)
        } else {
            self.judge_other(sample, beliefs)
        }
    }

    fn judge_quick(&mut self, sample: &Sample, beliefs: RuleEstimates) -> Verdict {
        let is_success = sample.outcome == Outcome::Success;
        if self
            .shortcuts
            .on_quick(sample, beliefs.is_congested || beliefs.is_serial)
        {
            if is_success {
                self.last_shortcut = sample.rtt().as_secs_f64();
            }
            return Verdict::Shortcut;
        }
        if is_success {
            self.move_to(
                sample.rtt().as_secs_f64().max(self.last_shortcut),
                Shortcuts::default(),
            );
        }
        Verdict::Work
    }

    fn judge_other(&mut self, sample: &Sample, beliefs: RuleEstimates) -> Verdict {
        let fewest = self.fewest_entries.unwrap_or(u32::MAX).min(sample.entries);
        let calls = f64::from(sample.entries) / f64::from(fewest.max(1));
        self.shortcuts.on_other(sample, calls >= 2.0);
        let least = match (self.seconds, self.fewest_entries) {
            (Some(least), Some(_)) => least,
            _ => sample.rtt().as_secs_f64(),
        };
        match sample.outcome {
            Outcome::Success => self.fewest_entries = Some(fewest),
            Outcome::TimedOut => {}
            Outcome::Failed | Outcome::Exhausted | Outcome::Unavailable => return Verdict::Work,
        }
        if self.is_other_kind(sample, least) {
            return Verdict::Work;
        }
        if let Some(work) = self.gap.learn(sample, least, beliefs) {
            self.move_to(work, Shortcuts::after_overtaking());
            self.last_rise = Some(Rise::Gap);
        } else if let Some((work, workers)) =
            self.jump
                .learn(sample, least, calls, beliefs.has_free_entries)
        {
            self.seconds = Some(work);
            self.last_rise = Some(Rise::Jump(workers));
        } else {
            return Verdict::Work;
        }
        self.slowdown = Slowdown::default();
        Verdict::FirstWork
    }

    /// Returns whether a success looks like a long poll: it took most of the timeout of a quick
    /// call that arrived meanwhile. If it raised the least latency, all quick calls would be shed
    /// as unable to meet their deadlines.
    fn is_other_kind(&mut self, sample: &Sample, least: f64) -> bool {
        if sample.outcome != Outcome::Success {
            return false;
        }
        if !is_far_above(sample.rtt().as_secs_f64(), least) {
            self.quick_callers = sample.patience;
        }
        self.quick_callers.is_some_and(|quick| {
            quick.since > sample.sent && quick.length().mul_f64(POLL_OF_TIMEOUT) < sample.rtt()
        })
    }

    /// Sets the least latency to that of a different kind of reply, and restarts the detectors that
    /// compared replies with the old value.
    fn move_to(&mut self, seconds: f64, shortcuts: Shortcuts) {
        self.seconds = Some(seconds);
        self.shortcuts = shortcuts;
        self.gap.clear();
        self.jump.clear();
    }

    /// Assumes a profile's `latency` until the first success.
    pub(super) const fn expect(&mut self, latency: Duration) {
        self.seconds = Some(latency.as_secs_f64());
    }

    /// Sets the least latency from the first success and the profile, and ignores later successes.
    /// `rtt` is the reply's latency, and `net` is that latency without the cost of further entries.
    ///
    /// At a single worker, latency above the profile's is probably a fleet's queue. But production
    /// may also be slower than staging. So a queue is assumed only with cheap entries, where a low
    /// limit costs little, and for at most half of `rtt`.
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

    /// Lowers the least latency if this success and the previous one were both quicker. A single
    /// quick reply may be luck.
    pub(super) fn on_success(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        let twice = rtt.max(std::mem::replace(&mut self.last_success, rtt));
        self.seconds = Some(self.seconds.map_or(rtt, |least| least.min(twice)));
    }

    /// Raises the least latency slightly towards `quicker`, if few batches were in flight.
    /// `quicker` is the lower latency of two requests that ran side by side, without the cost of
    /// further entries.
    pub(super) fn on_parallel_pair(&mut self, quicker: f64, in_flight: u32) {
        if let Some(least) = self.seconds
            && in_flight <= FEW_IN_FLIGHT
        {
            let risen = least * (1.0 + GRADUAL_RISE / f64::from(in_flight.max(1)));
            self.seconds = Some(least.max(risen.min(quicker)));
        }
    }

    /// Checks the least latency against a success at an upstream that no other proxy uses. Applies
    /// a rise or a fall, and returns the correction.
    pub(super) fn follow_bound(
        &mut self,
        sample: &Sample,
        overlap: Overlap,
        expected: Expected,
    ) -> Correction {
        let correction = self.bound.learn(sample, overlap, expected);
        if let Correction::Rise(seconds) | Correction::Fall(seconds) = correction {
            self.seconds = Some(seconds);
        }
        correction
    }

    /// Raises the least latency if a lasting slowdown has taken replies to `slow` or more. Returns
    /// whether it did.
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
