//! [`Little`], the default *rule*: the algorithm that tells the limiter how many batches may be in
//! flight, and how far apart they leave. PURE (no clock, IO or async).
//!
//! **One batch may always be in flight. Further batches wait in proportion to the upstream's queue,
//! unless they are full.** Many proxies can follow this rule without knowing of each other.
//!
//! ```text
//! a partial batch follows the last one after   least latency / 10 + 4 × queueing delay
//! a full batch leaves at once, within          throughput × target latency + 1   (Little's law)
//! ```
//!
//! - The *least latency* is the time that the upstream's work takes without a queue.
//! - The *queueing delay* is the estimated time that a batch queues at the upstream.
//! - The *target latency* is how slow replies may become before the limit stops rising.
//! - A reply is *flat* if it shows almost no queueing delay.
//! - A *shortcut* is a reply that skips the work, such as a cache hit.
//! - A *scout* is a single call sent right behind a batch, to measure what an entry costs.
//!
//! For example, with a least latency of 30 ms and a queueing delay of 10 ms, partial batches leave
//! 3 + 40 = 43 ms apart. If 4 batches are in flight and each takes 40 ms, the throughput is 100 a
//! second. With a target of 80 ms, the limit then moves to 100 × 0.08 + 1 = 9.
//!
//! `partial_gap` and `learn_limit` below implement the two formulas. docs/dev/limiter.md explains
//! the whole rule.

use std::time::{Duration, Instant};

use self::{
    ceiling::Ceiling, claims::Claims, entry_cost::EntryCost, group_commit::GroupCommit,
    growth::Growth, latency::Latency, narrowing::Narrowing, silence::Silence,
    sizing::ENTRIES_OF_LEAST, target::MAX_TARGET_OF_TIMEOUT, timeout::UsualTimeout,
};
use super::{
    BoundBy, Latencies, Profile,
    linger::LingerBound,
    overlap::Overlap,
    rule::{Bounds, Outcome, Rule, Sample},
    state::{Pacing, PacingRule, Verdict},
};

// Each of these adds methods to `Little` for one further decision.
mod caution;
mod learning;
mod opening;
mod profiled;
mod scouting;
mod sizing;
mod target;

// Each of these estimates one quantity.
mod ceiling;
mod claims;
mod entry_cost;
mod group_commit;
mod growth;
mod latency;
mod least;
mod narrowing;
mod silence;
mod timeout;

mod tuning;

pub use tuning::Mechanism;
use tuning::Tuning;

/// After this many flat replies in a row, the rule trusts that the upstream has no queue. It then
/// stops taking slow replies as a sign that other proxies have filled the upstream.
const FLAT_REPLIES: u32 = 3;
/// Latency above which an upstream counts as slow, in seconds.
const SLOW: f64 = 0.1;

/// The most permits that one reply adds, so the limit at most triples in a round trip.
const MAX_STEP: f64 = 2.0;
/// The limit grows only while it is below this multiple of (batches in flight + 1). A load that
/// does not use the limit cannot show that a higher one would be safe (RFC 7661).
const HEADROOM: f64 = 2.0;
/// An upstream counts as quick if its least latency is below this, in seconds. Only a quick one is
/// braked or narrowed: at a slower one, too few batches in flight soon make calls time out.
const QUICK: f64 = 0.05;
/// The amount by which each reply near its deadline lowers the limit, if the brake in `learn_limit`
/// applies. A round trip has `limit` replies, so the limit halves in that time.
const BRAKE: f64 = 0.5;

/// The weight of the newest sample in the moving averages of the rule.
const GAIN: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No batch has yielded a latency sample yet.
    Cold,
    /// The upstream is not congested, so calls that cannot merge may exceed the limit.
    Clear,
    /// The latency exceeded the target or a batch timed out, most recently at this time.
    Congested(Instant),
}

/// The default rule: paces partial batches by the upstream's queue, and limits full ones by
/// Little's law.
#[derive(Debug)]
pub struct Little {
    bounds: Bounds,
    tuning: Tuning,
    claims: Claims,
    phase: Phase,
    /// The limit by Little's law, in batches. `Rule::limit` adjusts it by the other mechanisms.
    limit: f64,
    latency: Latency,
    silence: Silence,
    entry_cost: EntryCost,
    group_commit: GroupCommit,
    growth: Growth,
    linger: LingerBound,
    /// Whether the policy says that no other proxy shares the upstream.
    is_alone: bool,
    ceiling: Ceiling,
    timeout: UsualTimeout,
    narrowing: Narrowing,
    /// A moving average of the share of batches that waited for a permit while the limit was at
    /// `most()`. Such batches queue in ferry, so the upstream's latency does not show their queue.
    capped: f64,
    /// A moving average of the bandwidth-delay product; see [`Rule::bdp`].
    bdp: f64,
}

impl Little {
    /// Creates a rule whose limit stays between `min` and `max` batches in flight.
    #[must_use]
    pub fn new(min: u32, max: u32) -> Self {
        Self::tuned(Bounds::new(min, max), Tuning::DEFAULT)
    }

    /// Creates a rule with one `mechanism` disabled, for the simulator.
    #[must_use]
    pub fn without(min: u32, max: u32, mechanism: Mechanism) -> Self {
        Self::tuned(Bounds::new(min, max), Tuning::without(mechanism))
    }

    fn tuned(bounds: Bounds, tuning: Tuning) -> Self {
        Self {
            bounds,
            tuning,
            claims: Claims::default(),
            phase: Phase::Cold,
            limit: bounds.clamp(tuning.first_limit),
            latency: Latency::new(&tuning),
            silence: Silence::default(),
            entry_cost: EntryCost::default(),
            group_commit: GroupCommit::new(),
            growth: Growth::default(),
            linger: LingerBound::default(),
            is_alone: false,
            ceiling: Ceiling::default(),
            timeout: UsualTimeout::default(),
            narrowing: Narrowing::default(),
            capped: 0.0,
            bdp: 0.0,
        }
    }

    /// Returns how long a partial batch waits after the previous batch: the module's first formula.
    fn partial_gap(&self) -> Duration {
        // If cache hits are common and the upstream has idle workers, do not wait to merge. A hit
        // that is merged with a miss has to wait for the miss.
        let has_workers = self.latency.is_parallel() || self.is_flat_for(FLAT_REPLIES);
        let pace = if self.latency.least.are_shortcuts_common() && has_workers {
            0.0
        } else {
            self.tuning.pace_of_least * self.latency.least().unwrap_or(0.0)
        };
        let hold = match self.narrowing.width() {
            Some(_) => 0.0,
            None => self.tuning.hold_of_queue * self.latency.queued(),
        };
        Duration::from_secs_f64(pace + hold)
    }

    /// Moves the limit towards the module's second formula. `target` is in seconds. Each reply adds
    /// `target / rtt − 1 + 1 / limit`.
    ///
    /// A round trip has `limit` replies, so the limit grows by `limit × target / rtt − limit + 1`.
    /// Since `limit / rtt` is the throughput, the limit becomes `throughput × target + 1`.
    fn learn_limit(&mut self, sample: &Sample, target: f64) {
        let late = target.max(MAX_TARGET_OF_TIMEOUT * self.timeout.seconds());
        // Fewer, larger batches can carry the same calls only if a call adds little latency.
        let can_merge = self
            .least_if_quick()
            .is_some_and(|least| self.per_call() < ENTRIES_OF_LEAST * least);
        if self.tuning.brakes && can_merge && sample.rtt().as_secs_f64() > late {
            // The brake. The formula's `+ 1` leaves each proxy a spare batch, and with many proxies
            // those batches alone can queue for the whole timeout.
            self.limit = self.bounds.clamp(self.limit - BRAKE);
            return;
        }
        let step = target / sample.rtt().as_secs_f64() - 1.0 + 1.0 / self.limit;
        let applies = if step < 0.0 {
            // Lower the limit only for a lasting queue, not for a pause or a single slow call.
            self.latency.standing() >= target
        } else {
            sample.outcome != Outcome::TimedOut
                && self.limit < HEADROOM * f64::from(sample.in_flight + 1)
        };
        if applies {
            self.limit = self.bounds.clamp(self.limit + step.min(MAX_STEP));
        }
    }

    const fn is_congested(&self) -> bool {
        matches!(self.phase, Phase::Congested(_))
    }

    /// Returns whether at least the last `replies` replies were flat. Always false if the policy
    /// claims that entries are free (`cheap_entries` or a serial profile), so flat replies never
    /// end the rule's caution there.
    fn is_flat_for(&self, replies: u32) -> bool {
        !self.claims.has_free_entries() && self.tuning.trusts_flat && self.latency.flat() >= replies
    }

    fn has_spare_workers(&self) -> bool {
        self.is_flat_for(1) && self.latency.is_parallel() && !self.latency.is_queueing()
    }

    /// Returns the most batches that may be in flight, whatever the latency: `max`, or the lower
    /// ceiling that was learned from RESOURCE_EXHAUSTED replies.
    fn most(&self) -> f64 {
        self.bounds.clamp(self.ceiling.batches())
    }

    /// Returns the limit that applies unless [`Narrowing`] holds it lower.
    fn free_limit(&self) -> f64 {
        self.limit.max(self.group_commit.limit()).min(self.most())
    }

    fn least_if_quick(&self) -> Option<f64> {
        self.latency.least().filter(|least| *least < QUICK)
    }
}

impl Rule for Little {
    fn learn(&mut self, sample: &Sample) {
        self.on_sample(sample);
    }

    fn leaves(&mut self, now: Instant, entries: u32, _backlog: u64) {
        if self.per_entry() > 0.0 && self.latency.is_outdated(now) {
            // The queueing delay dates from an earlier burst. Keeping it would hold calls back to
            // merge them, although each entry makes a batch slower.
            self.latency.forget_queue();
        }
        self.entry_cost.on_sent(now, entries);
        self.group_commit.on_sent(now);
    }

    fn limit(&self) -> f64 {
        let width = self.narrowing.width().unwrap_or(f64::MAX);
        self.free_limit().min(self.bounds.clamp(width))
    }

    fn limit_if_full(&self) -> f64 {
        self.full_limit()
    }

    fn limit_if_unmerged(&self) -> f64 {
        self.unmerged_limit()
    }

    fn is_rising(&self) -> bool {
        !self.tuning.sheds || !self.is_congested() && self.limit < self.most()
    }

    fn as_pacing(&self) -> Option<&dyn PacingRule> {
        Some(self)
    }

    fn as_pacing_mut(&mut self) -> Option<&mut dyn PacingRule> {
        Some(self)
    }

    /// Forgets the latency estimates, because the least latency came from the quick calls that have
    /// now moved to a rule of their own.
    fn kind_left(&mut self) {
        self.latency.reset();
        if self.is_congested() {
            self.phase = Phase::Clear;
        }
    }

    fn for_other_kinds(&self) -> Option<Box<dyn Rule>> {
        let rule = Box::new(Self::tuned(self.bounds, self.tuning));
        self.tuning.has_classes.then_some(rule)
    }

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        let unloaded = self.latency.unloaded();
        unloaded.map_or(0.0, |unloaded| 1.0 + self.latency.queued() / unloaded)
    }
}

impl PacingRule for Little {
    fn pacing(&self) -> Pacing {
        self.window_pacing()
    }

    fn pacing_without_scouts(&self) -> Pacing {
        self.unscouted_pacing()
    }

    fn most_entries(&self, timeout: Option<Duration>) -> (u32, BoundBy) {
        self.largest_batch(timeout)
    }

    fn queueing_delay(&self) -> Duration {
        Duration::from_secs_f64(self.latency.queued())
    }

    fn latencies(&self) -> Option<Latencies> {
        let least = Duration::from_secs_f64(self.latency.least()?);
        let present = Duration::from_secs_f64(self.latency.last());
        (!present.is_zero()).then_some(Latencies { least, present })
    }

    fn judge(&mut self, sample: &Sample) -> Verdict {
        self.on_reply(sample)
    }

    fn shortcut_below(&self, entries: u32) -> Duration {
        Duration::from_secs_f64(self.latency.least.shortcut_below(entries))
    }

    fn was_scout(&mut self) {
        self.entry_cost.on_scout();
    }

    fn was_gathered(&mut self, now: Instant, entries: u32) {
        self.entry_cost.on_gathered();
        self.linger.on_sent(now, entries);
    }

    fn expect_cheap_entries(&mut self) {
        self.claims.declare_cheap_entries();
        self.share_claims();
    }

    fn expect_group_commit(&mut self, is_declared: bool) {
        self.group_commit.declare(is_declared);
    }

    fn expect_profile(&mut self, profile: Option<Profile>) {
        self.adopt_profile(profile);
    }

    fn expect_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    fn learn_overlap(&mut self, sample: &Sample, overlap: Overlap) {
        self.learn_bound(sample, overlap);
    }

    fn linger_bound(&self) -> Option<LingerBound> {
        (!self.claims.has_cheap_entries()).then_some(self.linger)
    }
}

#[cfg(test)]
mod tests;
