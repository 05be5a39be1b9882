//! Splits each reply's latency into an unloaded part and a queueing delay, and judges whether the
//! upstream works in parallel. The default rule bases its pace and its limit on these estimates.
//! All times are in seconds. PURE (no clock, IO or async).
//!
//! A single worker with a FIFO queue neither reorders replies nor sends two together. Two replies
//! that are reordered or arrive together are therefore a *parallel pair*: evidence of parallel
//! work. The difference between their latencies is *scatter*, which is noise and not queueing.
//!
//! The *unloaded latency* is the longest that a single call can take without having queued. For
//! example, with a least latency of 100 ms and a scatter of 20 ms, it is 1.1 × 100 + 1.75 × 20 =
//! 145 ms. A single call that takes 200 ms has then queued for 55 ms.
//!
//! A reply is *flat* if it shows almost no queueing delay, and *prompt* if it takes not much longer
//! than the unloaded latency.

use std::time::{Duration, Instant};

use super::{
    Tuning,
    least::{LeastLatency, QueueSigns, Rise, Workers},
};
use crate::limit::{Outcome, Profile, Sample};

/// The unloaded latency is this multiple of the least latency, plus the allowance `SCATTERS`.
const TOLERANCE: f64 = 1.1;
/// Allowance for scatter in the unloaded latency, as a multiple of the scatter.
const SCATTERS: f64 = 1.75;
/// The weight of the newest reply in the smoothed queueing delay.
const QUEUE_GAIN: f64 = 0.15;

/// A smoothed queueing delay of up to this fraction of the least latency is only the residue of a
/// queue that has long drained.
const TRACE_OF_LEAST: f64 = 0.02;
/// Maximum queueing delay of a flat reply, as a fraction of the least latency. `FLAT_NOISE` is
/// added.
const FLAT_OF_LEAST: f64 = 0.1;
/// Maximum smoothed queueing delay at which a reply is flat, as a fraction of the least latency.
/// `FLAT_NOISE` is added.
const FLAT_MEAN_OF_LEAST: f64 = 0.05;
/// Allowance for timer noise in the tests for a flat or a prompt reply, in seconds.
const FLAT_NOISE: f64 = 0.005;
/// A reply is prompt up to this multiple of the unloaded latency.
const PROMPT_OF_UNLOADED: f64 = 1.5;
/// The queueing delay is outdated once the age of the last reply exceeds this multiple of its
/// latency.
const OUTDATED_LATENCIES: f64 = 4.0;

/// Maximum gap between two replies that count as together, in seconds. `TOGETHER_OF_LEAST` must be
/// met too.
const TOGETHER: f64 = 0.002;
/// Maximum gap between two replies that count as together, as a fraction of the least latency.
/// `TOGETHER` must be met too.
const TOGETHER_OF_LEAST: f64 = 0.125;
/// Approximate span of the scatter's moving average, in pairs of replies.
const SCATTER_PAIRS: u32 = 5;
/// Cap on the scatter that one pair of replies shows, as a multiple of the least latency.
const MAX_SCATTER_OF_LEAST: f64 = 2.0;
/// Cap on the scatter that a reordered pair shows while scatter is distrusted, as a fraction of the
/// least latency. See `Latency::distrust_scatter`.
const DISTRUSTED_SCATTER_OF_LEAST: f64 = 0.25;
/// How long scatter stays distrusted after `Latency::distrust_scatter`.
const DISTRUSTED_FOR: Duration = Duration::from_secs(4);
/// Number of further replies for which one parallel pair counts as evidence of parallel work. The
/// evidence expires because the network may reorder requests too.
const EVIDENCE_REPLIES: u32 = 64;
/// Cap on the evidence of parallel work that pairs accumulate, in replies.
const MAX_EVIDENCE_REPLIES: u32 = 256;
/// A request that overlapped the previous one and was answered in order has probably waited for it,
/// if it took more than this multiple of the least latency.
const WAITED_OF_LEAST: f64 = 1.5;
/// Evidence of parallel work that is lost with each reply that has waited for the previous one, in
/// replies.
const WAITED_REPLIES: u32 = 8;
/// Fraction of the scatter that is kept after a reply that has waited for the previous one, once no
/// evidence of parallel work is left.
const SCATTER_KEPT: f64 = 0.8;
/// Number of replies for which the upstream counts as serial, after a reply has waited for the
/// previous one and no evidence of parallel work is left.
const SERIAL_REPLIES: u32 = 64;
/// A request that overlapped the previous one counts in `Latency::waits` if it took more than this
/// multiple of that one's latency. This test works even if the least latency is out of date.
const WAITED_OF_PREVIOUS: f64 = 1.25;
/// Minimum number of requests in flight at which a single worker would make the newest one wait for
/// the whole of another.
const SEVERAL_IN_FLIGHT: u32 = 3;

/// Two requests whose replies arrive together ran side by side, if their latencies differ by less
/// than this fraction.
const SIDE_BY_SIDE: f64 = 0.03;

#[derive(Clone, Copy, Debug)]
struct Reply {
    sent: Instant,
    ended: Instant,
    /// The latency, minus the estimated cost of the entries after the first.
    net: f64,
    /// Whether the batch timed out. Its end is then not a reply, and shows nothing about the order
    /// of replies.
    is_timeout: bool,
}

/// The lowest latency in the current round trip, and in the previous one.
#[derive(Clone, Copy, Debug)]
struct Rounds {
    began: Instant,
    this: f64,
    before: f64,
}

#[derive(Debug, Default)]
pub(super) struct Latency {
    measures_scatter: bool,
    pub(super) profile: Option<Profile>,
    pub(super) has_cheap_entries: bool,
    distrusted_until: Option<Instant>,
    pub(super) least: LeastLatency,
    /// The smoothed difference between the latencies of a parallel pair.
    scatter: f64,
    /// The number of pairs in `scatter`, capped at `SCATTER_PAIRS`.
    pairs: u32,
    /// The number of further replies for which the upstream counts as parallel.
    evidence: u32,
    /// The smoothed queueing delay.
    queued: f64,
    /// Of the batches that have ended, the one that was sent last.
    newest: Option<Reply>,
    /// Whether `newest` was sent before its predecessor had ended.
    has_overlapped: bool,
    rounds: Option<Rounds>,
    /// The number of consecutive flat replies, up to the latest.
    flat: u32,
    /// The number of further replies for which the upstream counts as serial.
    serial: u32,
    /// The number of requests that have visibly waited for the previous one, since the upstream
    /// last showed parallel work.
    waits: u32,
}

impl Latency {
    pub(super) fn new(tuning: &Tuning) -> Self {
        Self {
            measures_scatter: tuning.measures_scatter,
            ..Self::default()
        }
    }

    /// Caps the scatter of reordered replies more tightly, for `DISTRUSTED_FOR` from `now`.
    ///
    /// An upstream that serves its queue in random order also reorders replies, so its queue looks
    /// like scatter. With cheap entries, merging costs a call at most a round trip, so assuming a
    /// queue is the safer mistake.
    pub(super) fn distrust_scatter(&mut self, now: Instant) {
        self.distrusted_until = Some(now + DISTRUSTED_FOR);
    }

    /// Seeds the estimates, as if a parallel upstream had sent `flat` flat replies with this
    /// `latency`. The first real success replaces that latency.
    pub(super) const fn expect_parallel(&mut self, latency: Duration, flat: u32) {
        self.least.expect(latency);
        self.evidence = EVIDENCE_REPLIES;
        self.flat = flat;
    }

    /// Forgets all samples.
    pub(super) fn reset(&mut self) {
        *self = Self {
            measures_scatter: self.measures_scatter,
            profile: self.profile,
            has_cheap_entries: self.has_cheap_entries,
            ..Self::default()
        };
    }

    /// Forgets the estimates that were measured against an earlier least latency. If the replies
    /// that raised it showed parallel workers, the upstream counts as parallel.
    pub(super) fn keep_only_least(&mut self) {
        let (least, distrusted_until) = (std::mem::take(&mut self.least), self.distrusted_until);
        self.reset();
        self.least = least;
        self.distrusted_until = distrusted_until;
        if let Some(Rise::Jump(Workers::Several | Workers::Many)) = self.least.last_rise() {
            self.evidence = EVIDENCE_REPLIES;
        }
    }

    pub(super) const fn least(&self) -> Option<f64> {
        self.least.seconds()
    }

    /// Returns the usual latency of a single call without a queue, or 0 while it is unknown.
    pub(super) fn typical(&self) -> f64 {
        self.least().unwrap_or(0.0) + self.scatter
    }

    /// Returns the unloaded latency: the longest that a single call can take without having queued.
    pub(super) fn unloaded(&self) -> Option<f64> {
        let parallel = self.profile.filter(|profile| profile.is_parallel());
        let jitter = parallel.map_or(0.0, Profile::jitter) * self.least()?;
        Some(TOLERANCE * self.least()? + SCATTERS * self.scatter.max(jitter))
    }

    /// Returns whether a single call that took `rtt` has hardly queued. Returns true while the
    /// unloaded latency is unknown.
    pub(super) fn is_prompt(&self, rtt: f64) -> bool {
        self.unloaded()
            .is_none_or(|unloaded| rtt <= PROMPT_OF_UNLOADED * unloaded + FLAT_NOISE)
    }

    pub(super) const fn queued(&self) -> f64 {
        self.queued
    }

    /// Returns how long a batch may be unanswered before that suggests a queue. The time is zero if
    /// recent replies have shown a queue.
    pub(super) fn overdue_after(&self) -> Option<Duration> {
        if self.queued > TRACE_OF_LEAST * self.least()? {
            return Some(Duration::ZERO);
        }
        self.unloaded().map(Duration::from_secs_f64)
    }

    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        let silence = |reply: Reply| now.saturating_duration_since(reply.ended).as_secs_f64();
        self.newest.map_or(0.0, silence) > OUTDATED_LATENCIES * self.last()
    }

    /// Returns whether the smoothed queueing delay is more than noise.
    pub(super) fn is_queueing(&self) -> bool {
        self.queued > (TOLERANCE - 1.0) * self.typical()
    }

    /// Returns the *standing latency*: the lowest latency of the last two round trips, as in CoDel
    /// (RFC 8289).
    pub(super) fn standing(&self) -> f64 {
        self.rounds
            .map_or(0.0, |rounds| rounds.this.min(rounds.before))
    }

    /// Returns the latency of `newest`, or 0 before the first reply.
    pub(super) fn last(&self) -> f64 {
        let rtt = |reply: Reply| (reply.ended - reply.sent).as_secs_f64();
        self.newest.map_or(0.0, rtt)
    }

    /// Returns how much longer the sample took than a later request that overtook it. Returns 0
    /// unless that request needed under half the sample's time.
    pub(super) fn passed_over(&self, sample: &Sample) -> f64 {
        let longer = sample.rtt().as_secs_f64() - self.last();
        let is_later = |reply: Reply| reply.sent >= sample.sent && !reply.is_timeout;
        if self.newest.is_some_and(is_later) && longer > self.last() {
            longer
        } else {
            0.0
        }
    }

    /// Returns the number of consecutive flat replies, or 0 while the upstream counts as serial.
    /// With one batch in flight, even a single worker's replies are flat, so they prove nothing.
    pub(super) const fn flat(&self) -> u32 {
        if self.is_serial() { 0 } else { self.flat }
    }

    pub(super) const fn is_serial(&self) -> bool {
        self.serial > 0
    }

    pub(super) const fn waits(&self) -> u32 {
        self.waits
    }

    /// Returns whether the latest reply was flat, although so many batches were in flight that a
    /// single worker would have made it wait.
    pub(super) const fn has_passed_others(&self, sample: &Sample) -> bool {
        sample.in_flight >= SEVERAL_IN_FLIGHT && self.flat() > 0
    }

    /// Forgets the estimates that were measured against an earlier least latency, but keeps the
    /// evidence of parallel work.
    pub(super) fn keep_least_and_workers(&mut self) {
        let evidence = self.evidence;
        self.keep_only_least();
        self.evidence = evidence;
    }

    pub(super) const fn has_overlapped(&self) -> bool {
        self.has_overlapped
    }

    pub(super) const fn is_parallel(&self) -> bool {
        self.evidence > 0
    }

    pub(super) const fn forget_queue(&mut self) {
        self.queued = 0.0;
        self.rounds = None;
    }

    /// Returns whether the sample's latency says anything about how long the upstream's work takes.
    pub(super) fn is_informative(&self, sample: &Sample) -> bool {
        let rtt = sample.rtt().as_secs_f64();
        match sample.outcome {
            // A latency of zero means that the clock stood still.
            Outcome::Success | Outcome::Failed => rtt > 0.0,
            // A timeout is only a lower bound of the latency, so it is informative only if replies
            // usually take less.
            Outcome::TimedOut => {
                rtt > self
                    .unloaded()
                    .unwrap_or(0.0)
                    .max(self.least.last_success())
            }
            Outcome::Exhausted | Outcome::Unavailable => false,
        }
    }

    /// Updates the estimates, and returns the sample's queueing delay. `per_entry` is the latency
    /// that each entry after the first adds to a batch.
    pub(super) fn learn(
        &mut self,
        sample: &Sample,
        per_entry: f64,
        may_show_parallel: bool,
    ) -> f64 {
        let rtt = sample.rtt().as_secs_f64();
        let entries = per_entry * f64::from(sample.entries.saturating_sub(1));
        let reply = Reply {
            sent: sample.sent,
            ended: sample.now,
            net: rtt - entries,
            is_timeout: sample.outcome == Outcome::TimedOut,
        };
        self.evidence = self.evidence.saturating_sub(1);
        self.serial = self.serial.saturating_sub(1);
        if sample.outcome == Outcome::Success {
            if let Some(profile) = self.profile {
                self.least
                    .start_from(profile, self.has_cheap_entries, reply.net, rtt);
            }
            self.least.on_success(sample);
            if may_show_parallel {
                self.compare_with_newest(reply, sample.in_flight);
            }
        }
        self.learn_rounds(sample);
        let unloaded = self.unloaded().unwrap_or(rtt) + TOLERANCE * entries;
        let queued = (rtt - unloaded).max(0.0);
        // A reply that was overtaken describes an older state of the queue, so it is not averaged
        // in.
        if self.newest.is_none_or(|newest| newest.sent <= reply.sent) {
            self.queued += QUEUE_GAIN * (queued - self.queued);
            self.has_overlapped = self.newest.is_some_and(|before| reply.sent < before.ended);
            self.newest = Some(reply);
            let least = self.least().unwrap_or(0.0);
            let is_flat = self.least().is_some()
                && sample.outcome != Outcome::TimedOut
                && queued <= FLAT_OF_LEAST * least + FLAT_NOISE
                && self.queued <= FLAT_MEAN_OF_LEAST * least + FLAT_NOISE;
            self.flat = self.flat.saturating_add(1) * u32::from(is_flat);
            if self.has_passed_others(sample) {
                self.waits = 0;
            }
        }
        queued
    }

    /// Raises the least latency if the upstream has become permanently slower and takes at least
    /// `slow` without a queue. Returns whether it did. Call this after [`learn`](Self::learn).
    pub(super) fn learn_slowdown(&mut self, sample: &Sample, slow: f64) -> bool {
        let queue = QueueSigns {
            delay: self.queued,
            is_prompt: self.is_prompt(sample.rtt().as_secs_f64()),
            is_parallel: self.is_parallel(),
            flat_replies: self.flat,
        };
        let has_risen = self.least.follow_slowdown(sample, queue, slow);
        if has_risen {
            self.queued = 0.0;
            self.serial = 0;
        }
        has_risen
    }

    fn learn_rounds(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        self.rounds = Some(match self.rounds {
            Some(rounds) if sample.sent <= rounds.began => Rounds {
                this: rounds.this.min(rtt),
                ..rounds
            },
            ended => Rounds {
                began: sample.now,
                this: rtt,
                before: ended.map_or(rtt, |rounds| rounds.this),
            },
        });
    }

    /// Updates the evidence of parallel or serial work, and the scatter, by comparing a successful
    /// `reply` with `newest`.
    fn compare_with_newest(&mut self, reply: Reply, in_flight: u32) {
        let (Some(least), Some(newest)) = (self.least(), self.newest) else {
            return;
        };
        if newest.is_timeout {
            return;
        }
        let is_overtaken = reply.sent < newest.sent;
        let between = reply.ended.saturating_duration_since(newest.ended);
        let came_together = between.as_secs_f64() < TOGETHER.min(TOGETHER_OF_LEAST * least);
        // Distrust reordering if the profile is serial: threads that share one core or one lock
        // also overtake each other.
        let may_be_parallel =
            self.measures_scatter && !self.profile.is_some_and(Profile::is_serial);
        if !(may_be_parallel && (is_overtaken || came_together)) {
            if reply.sent < newest.ended && reply.net > WAITED_OF_PREVIOUS * newest.net {
                self.waits = self.waits.saturating_add(1);
            }
            if reply.sent < newest.ended && reply.net > WAITED_OF_LEAST * least {
                self.evidence = self.evidence.saturating_sub(WAITED_REPLIES);
                if !self.is_parallel() {
                    self.scatter *= SCATTER_KEPT;
                    self.serial = SERIAL_REPLIES;
                }
            }
            return;
        }
        self.evidence = (self.evidence + EVIDENCE_REPLIES).min(MAX_EVIDENCE_REPLIES);
        self.serial = 0;
        self.waits = 0;
        self.pairs = (self.pairs + 1).min(SCATTER_PAIRS);
        let apart = (reply.net - newest.net).abs();
        let of_least = if Some(reply.ended) < self.distrusted_until && !came_together {
            DISTRUSTED_SCATTER_OF_LEAST
        } else {
            MAX_SCATTER_OF_LEAST
        };
        let scatter = apart.min(of_least * least);
        self.scatter += (scatter - self.scatter) / f64::from(self.pairs);
        // A group commit also sends replies together, but there the earlier request has waited
        // longer, so the pair must not raise the least latency.
        if is_overtaken || apart < SIDE_BY_SIDE * reply.net {
            self.least
                .on_parallel_pair(reply.net.min(newest.net), in_flight);
        }
    }
}
