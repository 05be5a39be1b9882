//! The choice between paced and lingering scheduling, which is made for each class of calls. PURE.

use std::time::{Duration, Instant};

use super::{lingering::Lingering, paced::Paced};
use crate::{
    batch::{ClosedBy, Due, UpstreamState, Window},
    limit::ClassState,
};

/// What a poll knows beside the window itself.
pub(super) struct Moment {
    pub(super) now: Instant,
    pub(super) upstream: UpstreamState,
    /// Whether the calls that waited lately could not share batches.
    pub(super) is_futile: bool,
    pub(super) batch_timeout: Option<Duration>,
    /// The longest that the pace may hold a call, if the policy sets `max_wait`.
    pub(super) longest_hold: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Discipline {
    Paced(Paced),
    Lingering(Lingering),
}

/// The discipline of a class whose rule has not been asked yet, or of a service without a limit.
impl Default for Discipline {
    fn default() -> Self {
        Self::Lingering(Lingering::default())
    }
}

impl Discipline {
    pub(super) const fn of(limit: ClassState) -> Self {
        match limit.pacing {
            Some(pacing) => Self::Paced(Paced(pacing)),
            None => Self::Lingering(Lingering {
                is_open: limit.is_open,
            }),
        }
    }

    pub(super) const fn is_paced(&self) -> bool {
        matches!(self, Self::Paced(_))
    }

    /// When `window` wants a permit. Draining overrides the rule's pacing.
    pub(super) fn due<T>(
        &self,
        window: &mut Window<T>,
        moment: &Moment,
        timer: &mut Option<Instant>,
    ) -> Due {
        match self {
            Self::Paced(_) if moment.upstream.draining => Lingering::default().due(window, moment),
            Self::Paced(paced) => paced.due(window, moment, timer),
            Self::Lingering(lingering) => lingering.due(window, moment),
        }
    }

    /// The entries at which the rule counts a batch as full.
    pub(super) fn full_entries(&self) -> u64 {
        match self {
            Self::Paced(Paced(pacing)) => pacing.full.into(),
            Self::Lingering(_) => u64::MAX,
        }
    }

    /// Whether the rule sees no gain in merging for now.
    pub(super) const fn sends_at_once(&self) -> bool {
        match self {
            Self::Paced(Paced(pacing)) => pacing.full == 1,
            Self::Lingering(lingering) => lingering.is_open,
        }
    }

    /// Whether calls of `window` compete for its next batch although no permit was denied.
    pub(super) fn has_backlog<T>(&self, window: &Window<T>) -> bool {
        self.is_paced() && window.count() > u64::from(window.full_entries())
    }

    pub(super) fn is_unpaced<T>(&self, window: &Window<T>, closed_by: ClosedBy) -> bool {
        matches!(self, Self::Paced(paced) if paced.is_unpaced(window, closed_by))
    }
}
