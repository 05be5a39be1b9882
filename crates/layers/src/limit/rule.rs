//! The [`Rule`] trait, which every algorithm for the limit implements, and the [`Sample`] that the
//! limiter passes to a rule for each finished batch. PURE (no clock, IO or async).
//!
//! These types have their own file so that the dependency runs one way: the limiter imports the
//! rules, and no rule imports the limiter.

use std::{
    fmt,
    time::{Duration, Instant},
};

use super::state::PacingRule;

/// How a batch ended, in the categories that matter to the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The upstream answered successfully.
    Success,
    /// The upstream reported that it is out of resources, which is a sign of congestion.
    Exhausted,
    /// No reply arrived in time. Congestion is the likely cause, and the upstream may still be
    /// working on the batch.
    TimedOut,
    /// The upstream was unavailable, which says nothing about congestion.
    Unavailable,
    /// The upstream answered with any other error. That is not a sign of congestion, but a rule may
    /// still use the latency.
    Failed,
}

/// What the limit was holding back when a batch was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldBack {
    /// Nothing: a permit was free at once.
    Nothing,
    /// The batch itself: it had to wait for its permit, or its entries had to merge because the
    /// limit was reached.
    Batch,
    /// Other callers, which were shed because they could not be served in time.
    Callers,
}

impl HeldBack {
    /// Returns the variant for whether callers were `refused`, and whether the batch `waited` for
    /// its permit. Refused callers take precedence.
    #[must_use]
    pub const fn of(refused: bool, waited: bool) -> Self {
        match (refused, waited) {
            (true, _) => Self::Callers,
            (false, true) => Self::Batch,
            (false, false) => Self::Nothing,
        }
    }
}

/// The arrival time and the deadline of a batch's callers. The caller in the middle of the batch
/// represents all of them, so that a few with short deadlines do not skew the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// When the caller arrived.
    pub since: Instant,
    /// The caller's deadline.
    pub until: Instant,
}

impl Patience {
    /// Returns the caller's timeout: the time from its arrival to its deadline.
    #[must_use]
    pub fn length(self) -> Duration {
        self.until.saturating_duration_since(self.since)
    }
}

/// One finished batch, from which a rule learns.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// When the batch was sent upstream. Time spent in ferry's own queue is not part of
    /// [`rtt`](Self::rtt).
    pub sent: Instant,
    /// When the batch ended.
    pub now: Instant,
    /// The number of entries in the batch.
    pub entries: u32,
    /// The number of batches that counted against this rule's limit right after the batch was sent,
    /// including the batch itself.
    pub in_flight: u32,
    /// What the limit was holding back when the batch was sent.
    pub held_back: HeldBack,
    /// The number of entries that were still waiting when the batch was sent. If this is 0, a
    /// higher limit would only have made batches smaller.
    pub backlog: u64,
    /// The arrival time and the deadline of the batch's callers, or `None` if they had no deadline.
    pub patience: Option<Patience>,
    /// How the batch ended.
    pub outcome: Outcome,
}

impl Sample {
    /// Returns the batch's latency: the time from sending it to its end.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.now.saturating_duration_since(self.sent)
    }

    /// Returns whether the limit held back the batch or other callers.
    #[must_use]
    pub fn waited(&self) -> bool {
        self.held_back != HeldBack::Nothing
    }

    /// Returns whether the batch was backlogged: at least as many entries waited behind it as it
    /// held.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        self.backlog >= u64::from(self.entries.max(1))
    }
}

/// An algorithm that computes the limit from samples of finished batches.
///
/// To use your own, pass it to [`LimitLayer::with_rule`](super::LimitLayerExt::with_rule). To add one
/// to ferry, put it in a new file, and add a line to the table that defines
/// [`Algorithm`](super::Algorithm).
pub trait Rule: Send + fmt::Debug {
    /// Learns from a finished batch.
    fn learn(&mut self, sample: &Sample);

    /// Records that a batch of `entries` is sent now, while `backlog` further entries still wait.
    fn leaves(&mut self, _now: Instant, _entries: u32, _backlog: u64) {}

    /// Returns the limit, in batches. The limiter clamps it to its bounds.
    fn limit(&self) -> f64;

    /// Returns the limit for a full batch, which gains nothing by waiting for a permit.
    fn limit_if_full(&self) -> f64 {
        self.limit()
    }

    /// Returns the limit for calls that cannot share a batch, and so gain nothing by waiting.
    fn limit_if_unmerged(&self) -> f64 {
        self.limit_if_full()
    }

    /// Returns whether the limit is still rising and the upstream shows no queue. The throughput so
    /// far then understates the capacity, and is no reason to shed a call.
    fn is_rising(&self) -> bool {
        false
    }

    /// Notifies the rule that a partition whose calls are far quicker than the others has moved to
    /// another rule.
    fn kind_left(&mut self) {}

    /// Creates a separate rule for another method, or for partitions that do not queue behind this
    /// rule's calls. With `None`, all calls share one limit.
    fn for_other_kinds(&self) -> Option<Box<dyn Rule>> {
        None
    }

    /// Returns this rule as a `PacingRule`, if it paces windows. With `None`, windows close by
    /// their own settings.
    fn as_pacing(&self) -> Option<&dyn PacingRule> {
        None
    }

    /// Returns this rule as a mutable `PacingRule`, so that the limiter can report events to it.
    fn as_pacing_mut(&mut self) -> Option<&mut dyn PacingRule> {
        None
    }

    /// Returns the estimated bandwidth-delay product, in batches: how many the upstream works on at
    /// once when it is busy and nothing queues. Returns 0 if unknown.
    fn bdp(&self) -> f64 {
        0.0
    }

    /// Returns the current latency divided by the unloaded latency, or 0 if unknown.
    fn slowdown(&self) -> f64 {
        0.0
    }
}

/// The range within which a rule must keep its limit, in batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    min: f64,
    max: f64,
}

impl Bounds {
    /// Creates the range, raising `min` to at least 1 and `max` to at least `min`.
    pub(super) fn new(min: u32, max: u32) -> Self {
        let min = f64::from(min.max(1));
        Self {
            min,
            max: f64::from(max).max(min),
        }
    }

    pub(super) const fn min(self) -> f64 {
        self.min
    }

    pub(super) const fn max(self) -> f64 {
        self.max
    }

    pub(super) const fn clamp(self, limit: f64) -> f64 {
        limit.clamp(self.min, self.max)
    }
}

/// The initial limit of the published algorithms (`aimd`, `vegas` and `gradient2`), in batches. The
/// value is their authors' default.
pub(super) const PUBLISHED_FIRST: f64 = 20.0;

impl Outcome {
    /// Returns whether the published algorithms, such as `aimd`, count this outcome as a drop. A
    /// drop is their only kind of failure, and an ordinary error reply is not one.
    pub(super) const fn is_drop(self) -> bool {
        matches!(self, Self::Exhausted | Self::TimedOut | Self::Unavailable)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the sample of a batch that waited for its permit and took `rtt`.
    pub(crate) fn sample(rtt: Duration, in_flight: u32, outcome: Outcome) -> Sample {
        let sent = Instant::now();
        Sample {
            sent,
            now: sent + rtt,
            entries: 100,
            in_flight,
            held_back: HeldBack::Batch,
            backlog: 1_000,
            patience: None,
            outcome,
        }
    }

    #[test]
    fn bounds_that_contradict_each_other_leave_the_lower_one() {
        assert_eq!(Bounds::new(9, 3).clamp(5.0), 9.0);
        assert_eq!(Bounds::new(0, 0).clamp(5.0), 1.0);
    }
}
