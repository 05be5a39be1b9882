//! What the scheduler and the limit tell each other. PURE.

use super::kinds::{Kind, Sorting};

/// The batch for which a permit is asked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Want {
    pub(crate) kind: Kind,
    /// It gains nothing by waiting ([`Rule::limit_if_full`](super::Rule::limit_if_full)).
    pub(crate) is_full: bool,
    /// The calls that wait cannot share batches
    /// ([`Rule::limit_if_unmerged`](super::Rule::limit_if_unmerged)).
    pub(crate) is_unmerged: bool,
}

/// What a rule says about its class of calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClassState {
    /// Whether the upstream has shown no queue.
    pub(crate) is_open: bool,
    pub(crate) is_rising: bool,
}

/// A copy of what the scheduler has to know of a limiter, so that it needs no lock.
#[derive(Debug, Default)]
pub(crate) struct LimitState {
    /// `None` if all kinds of call share one limit.
    pub(super) sorting: Option<Sorting>,
    pub(super) classes: Vec<(usize, ClassState)>,
    /// Whether the rule [spreads](super::Rule::spread).
    pub(crate) spreads: bool,
}

impl LimitState {
    pub(crate) const fn has_classes(&self) -> bool {
        self.sorting.is_some()
    }

    pub(crate) fn class_of(&self, kind: Kind) -> usize {
        kind.class(self.sorting.as_ref())
    }

    pub(crate) fn class(&self, number: usize) -> ClassState {
        let known = self.classes.iter().find(|(own, _)| *own == number);
        known.map(|(_, state)| *state).unwrap_or_default()
    }
}
