//! The types through which the batch scheduler and the limiter communicate. PURE.
//!
//! The scheduler describes its next batch with a `Want`, and reads the limiter through a
//! `LimitState`. A rule that paces batches implements [`PacingRule`].

use std::time::{Duration, Instant};

use super::{
    BoundBy, Latencies, Profile, Sample,
    classes::{PartitionId, Sorting},
    linger::LingerBound,
    overlap::Overlap,
};

/// Describes the batch for which a permit is requested.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Want {
    pub(crate) id: PartitionId,
    /// The batch is full, so it gains nothing by waiting. See
    /// [`Rule::limit_if_full`](super::Rule::limit_if_full).
    pub(crate) is_full: bool,
    /// The waiting calls cannot share batches, or cannot wait to do so. See
    /// [`Rule::limit_if_unmerged`](super::Rule::limit_if_unmerged).
    pub(crate) is_unmerged: bool,
    /// The batch is a scout. It is exempt from the class's limit, since a delayed scout measures
    /// nothing.
    pub(crate) is_scout: bool,
    /// The batch holds several calls that were gathered by a linger (`window.close: fixed`).
    pub(crate) is_gathered: bool,
}

/// Whether a reply measures the upstream's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The reply measures the work, as far as its outcome allows.
    Work,
    /// The reply skipped the work, as a cache hit or a rejection does. No latency estimator may
    /// learn from it.
    Shortcut,
    /// The reply measures the work, and shows that the estimates so far were based on shortcuts.
    FirstWork,
}

/// The interface between the scheduler and a rule that paces each window's batches.
pub trait PacingRule {
    /// Returns the parameters that determine when a window may send its next batch.
    fn pacing(&self) -> Pacing;

    /// Returns the maximum number of entries in the next batch, and the reason for that bound.
    /// `timeout` is the timeout of the batch's callers.
    fn most_entries(&self, timeout: Option<Duration>) -> (u32, BoundBy);

    /// Records that the batch that has just been sent is a scout.
    fn was_scout(&mut self);

    /// Records that the batch of `entries` that was sent at `now` was gathered by a linger.
    fn was_gathered(&mut self, _now: Instant, _entries: u32) {}

    /// Records that, according to the policy, a batch costs about as much as one call.
    fn expect_cheap_entries(&mut self);

    /// Sets whether, according to the policy, the upstream commits all waiting requests together.
    fn expect_group_commit(&mut self, is_declared: bool);

    /// Returns the pacing for a method that merges only equal reads, and therefore sends no scouts.
    fn pacing_without_scouts(&self) -> Pacing {
        self.pacing()
    }

    /// Classifies a finished batch. The limiter then calls [`Rule::learn`](super::Rule::learn),
    /// unless the verdict is `Verdict::Shortcut`.
    fn judge(&mut self, _sample: &Sample) -> Verdict {
        Verdict::Work
    }

    /// Returns the latency below which the reply to a batch of `entries` is a shortcut. Latency
    /// estimators outside the limiter use this to ignore such replies.
    fn shortcut_below(&self, _entries: u32) -> Duration {
        Duration::ZERO
    }

    /// Returns the estimated time that a batch queues at the upstream.
    fn queueing_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the latencies by which the rule judges the upstream, or `None` before the first
    /// reply.
    fn latencies(&self) -> Option<Latencies> {
        None
    }

    /// Sets the method's profile from the policy. Called again if a reload changes the profile.
    fn expect_profile(&mut self, _profile: Option<Profile>) {}

    /// Sets whether, according to the policy, no other proxy shares the upstream.
    fn expect_alone(&mut self, _is_alone: bool) {}

    /// Learns from the requests that overlapped a successful batch. Called after
    /// [`Rule::learn`](super::Rule::learn), and only if no other proxy shares the upstream.
    fn learn_overlap(&mut self, _sample: &Sample, _overlap: Overlap) {}

    /// Returns the bound on how many of the entries that a linger has gathered stay in one batch,
    /// or `None` if all of them do.
    fn linger_bound(&self) -> Option<LingerBound> {
        None
    }
}

/// The parameters by which each window spaces its batches. `batch/window/cadence.rs` applies most
/// of them.
#[derive(Clone, Copy, Debug)]
pub struct Pacing {
    /// The number of unanswered batches that a window may always have, whatever the pace.
    pub(crate) floor: usize,
    /// The minimum time from an unanswered batch to the next partial batch.
    pub(crate) gap: Duration,
    /// The age at which a window's oldest unanswered batch is overdue. If several batches are
    /// unanswered and the oldest is overdue, the window backs off instead of using `gap`.
    pub(crate) overdue: Option<Duration>,
    /// Whether a window at its `floor` waits for a reply before it sends a partial batch. It stops
    /// waiting after most of its callers' timeout, or after `LOST_AFTER` if there is no timeout.
    pub(crate) is_at_floor: bool,
    /// How long before its deadline a call must be sent. `None` unless recent replies showed no
    /// queue.
    pub(crate) lead: Option<Duration>,
    /// Whether no reply has arrived yet, and the policy does not call for a cautious start.
    pub(crate) is_cold: bool,
    /// Whether the latest reply showed no queue, and the policy does not call for a cautious start.
    pub(crate) is_flat: bool,
    /// While a window has fewer unanswered batches than this, full batches that would otherwise
    /// miss their deadline need not be spaced.
    pub(crate) most_urgent: usize,
    /// Whether the cost of an entry is neither measured nor declared cheap. Batches are kept small
    /// until it is measured.
    pub(crate) is_probing: bool,
    /// The delay between a batch and its scout, per call in the batch.
    pub(crate) scout_gap: Duration,
    /// The number of entries at which a batch is full.
    pub(crate) full: u32,
    /// The minimum number of entries in a batch that is followed by a scout. `None` if no scout is
    /// wanted.
    pub(crate) scout_from: Option<u32>,
    /// Whether a scout is needed: the cost of an entry is unknown, scouts are allowed, and none is
    /// in flight.
    pub(crate) lacks_scout: bool,
}

/// The state of one class of calls, as the scheduler sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClassState {
    pub(crate) is_rising: bool,
    pub(crate) pacing: Option<Pacing>,
}

/// A copy of the parts of a limiter's state that the scheduler reads, so that it need not hold the
/// limiter's lock.
#[derive(Debug, Default)]
pub(crate) struct LimitState {
    /// The tier of each partition. `None` if all calls share one limit.
    pub(super) sorting: Option<Sorting>,
    /// Whether `sorting` has changed since [`take_resorted`](Self::take_resorted) was last called.
    pub(super) is_resorted: bool,
    pub(super) classes: Vec<(usize, ClassState)>,
    /// Whether the rule bounds the size of batches.
    pub(crate) sizes_batches: bool,
}

impl LimitState {
    pub(crate) const fn has_classes(&self) -> bool {
        self.sorting.is_some()
    }

    /// Returns whether any partition may have changed its class since the last call.
    pub(crate) fn take_resorted(&mut self) -> bool {
        std::mem::take(&mut self.is_resorted)
    }

    pub(crate) fn class_of(&self, id: PartitionId) -> usize {
        id.class(self.sorting.as_ref())
    }

    pub(crate) fn class(&self, number: usize) -> ClassState {
        let known = self.classes.iter().find(|(own, _)| *own == number);
        known.map(|(_, state)| *state).unwrap_or_default()
    }
}
