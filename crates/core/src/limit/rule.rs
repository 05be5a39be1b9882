//! What a limiter tells its rule about a finished batch, and what the rule answers. PURE.
//!
//! This stands in a file of its own so that a rule knows nothing of the limiter that it
//! moves: the limiter imports the rules, and no rule imports the limiter.

use std::{
    fmt,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use super::state::PacingRule;

/// How a batch ended, as far as the limit has to know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Answered.
    Success,
    /// The upstream said that it is out of resources: congestion.
    Exhausted,
    /// There was no answer in time: most likely congestion, and the upstream may still be at work.
    TimedOut,
    /// Nobody was there to answer, which says nothing about congestion.
    Unavailable,
    /// Answered with any other error, which is not congestion. A rule may still use its latency.
    Failed,
}

/// What the limit held back when a batch left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldBack {
    /// Nothing: there was a permit at once.
    Nothing,
    /// The batch, which had to wait for its permit.
    Batch,
    /// Callers, who were turned away because they could not be served in time.
    Callers,
}

impl HeldBack {
    /// By whether callers were `refused`, and whether the batch `waited` for its permit.
    #[must_use]
    pub const fn of(refused: bool, waited: bool) -> Self {
        match (refused, waited) {
            (true, _) => Self::Callers,
            (false, true) => Self::Batch,
            (false, false) => Self::Nothing,
        }
    }
}

/// From when and until when a batch's callers wait: the one in its middle stands for all, so that
/// a few who are in haste do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// When that caller came.
    pub since: Instant,
    /// Its deadline.
    pub until: Instant,
}

impl Patience {
    /// For how long it waits in all.
    #[must_use]
    pub fn length(self) -> Duration {
        self.until.saturating_duration_since(self.since)
    }
}

/// One finished batch, from which a rule learns.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// When it was sent upstream. The time in our own queue is not part of
    /// [`rtt`](Self::rtt).
    pub sent: Instant,
    /// When its answer came.
    pub now: Instant,
    /// The entries in it.
    pub entries: u32,
    /// Batches in flight right after it was sent, itself included.
    pub in_flight: u32,
    /// What the limit held back when it was sent.
    pub held_back: HeldBack,
    /// Entries that still waited behind it when it was sent. With 0 it took all there was,
    /// and a higher limit would only have made batches smaller.
    pub backlog: u64,
    /// For how long its callers waited; `None` if they had no deadline.
    pub patience: Option<Patience>,
    /// How it ended.
    pub outcome: Outcome,
}

impl Sample {
    /// The time from sending to the answer.
    #[must_use]
    pub fn rtt(&self) -> Duration {
        self.now.saturating_duration_since(self.sent)
    }

    /// Whether the limit held callers back: the batch had to wait for its permit, or others were
    /// turned away for lack of one.
    #[must_use]
    pub fn waited(&self) -> bool {
        self.held_back != HeldBack::Nothing
    }

    /// Whether it ended after its callers had stopped waiting.
    #[must_use]
    pub fn is_too_late(&self) -> bool {
        self.patience
            .is_some_and(|patience| self.now >= patience.until)
    }

    /// Whether at least as much waited behind it as was in it.
    #[must_use]
    pub fn is_pressed(&self) -> bool {
        self.backlog >= u64::from(self.entries.max(1))
    }
}

/// A rule that turns samples into a limit.
///
/// To use one of your own, give it to
/// [`LimitLayer::with_rule`](super::LimitLayer::with_rule). To add one to ferry, add a file
/// with it, and a line in the table of [`Algorithm`](super::Algorithm).
pub trait Rule: Send + fmt::Debug {
    /// Learns from a finished batch.
    fn learn(&mut self, sample: &Sample);

    /// Names a moment on which all who share the upstream agree: before the first sample, and
    /// again when the clock by which they agree was set. What a rule does at intervals it can
    /// then do at the same time as the others.
    fn align(&mut self, _origin: Instant) {}

    /// A batch of `entries` leaves now, and `backlog` more still wait behind it.
    fn leaves(&mut self, _now: Instant, _entries: u32, _backlog: u64) {}

    /// The least time from the batch that has just left to the next one, if batches are to be
    /// paced. With nothing in flight the next one leaves at once in any case.
    fn gap(&self) -> Option<Duration> {
        None
    }

    /// The limit, in batches, not yet clamped to the bounds.
    fn limit(&self) -> f64;

    /// The limit for a batch that is full, and so gains nothing by waiting for its permit.
    fn limit_if_full(&self) -> f64 {
        self.limit()
    }

    /// The limit while the calls that wait cannot share batches, and so gain nothing by waiting.
    fn limit_if_unmerged(&self) -> f64 {
        self.limit_if_full()
    }

    /// Whether the limit is still rising, and the upstream shows no queue. The throughput so far
    /// is then no reason to refuse a call.
    fn is_rising(&self) -> bool {
        false
    }

    /// Whether the upstream has shown no queue. Calls then do not wait for company.
    fn is_open(&self) -> bool {
        false
    }

    /// Over how many batches in flight the entries are spread before batches grow. With `None`, a
    /// batch takes all that fits.
    fn spread(&self) -> Option<f64> {
        None
    }

    /// For a rule that [spreads](Self::spread): how many entries are too cheap to be worth spreading,
    /// and the most that a batch may have to be answered within `timeout`.
    fn entries(&self, _timeout: Option<Duration>) -> RangeInclusive<u32> {
        1..=u32::MAX
    }

    /// A kind of call that is far quicker than the others is no longer this rule's.
    fn kind_left(&mut self) {}

    /// A new rule for another method, or for partitions that do not queue behind this rule's. With
    /// `None`, all calls share one limit.
    fn for_other_kinds(&self) -> Option<Box<dyn Rule>> {
        None
    }

    /// The rule as one that paces windows. With `None`, windows close by their own settings.
    #[doc(hidden)]
    fn as_pacing(&self) -> Option<&dyn PacingRule> {
        None
    }

    /// Mutable access to the rule as one that paces windows, to report events to it.
    #[doc(hidden)]
    fn as_pacing_mut(&mut self) -> Option<&mut dyn PacingRule> {
        None
    }

    /// The estimated bandwidth-delay product in batches: how many the upstream has in work
    /// when it is busy and nothing queues. 0 if unknown.
    fn bdp(&self) -> f64 {
        0.0
    }

    /// The latency divided by the unloaded latency. 0 if unknown.
    fn slowdown(&self) -> f64 {
        0.0
    }
}

/// The range that a rule must not leave, in batches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    min: f64,
    max: f64,
}

impl Bounds {
    /// At least 1 and at least `min`, whatever `max` says.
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

/// Where the rules that others published begin, in batches, as their authors have it.
pub(super) const PUBLISHED_FIRST: f64 = 20.0;

impl Outcome {
    /// Whether this is what the published rules call a drop. They know one kind of failure,
    /// and an answer that is merely an error is not one.
    pub(super) const fn is_drop(self) -> bool {
        matches!(self, Self::Exhausted | Self::TimedOut | Self::Unavailable)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A batch that waited for its permit and took `rtt`.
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
