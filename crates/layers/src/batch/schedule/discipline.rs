//! Selects the scheduling *discipline* for each class of calls: `paced.rs` if the limit's algorithm
//! paces batches, and `lingering.rs` otherwise. The scheduler asks the discipline when a window is
//! due. PURE (no clock, IO or async).

use std::time::{Duration, Instant};

use super::{lingering::Lingering, paced::Paced};
use crate::{
    batch::{Close, ClosedBy, Due, UpstreamState, Window, settings::after},
    limit::ClassState,
};

/// The inputs, other than the window itself, that decide when a window is due.
pub(super) struct DueInputs {
    pub(super) now: Instant,
    pub(super) upstream: UpstreamState,
    /// Whether merging is futile for the window's method (`merging.rs`).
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

/// Lingering applies to a service without a limit, and until the scheduler has read the limiter's
/// state.
impl Default for Discipline {
    fn default() -> Self {
        Self::Lingering(Lingering)
    }
}

impl Discipline {
    pub(super) const fn of(limit: ClassState) -> Self {
        match limit.pacing {
            Some(pacing) => Self::Paced(Paced(pacing)),
            None => Self::Lingering(Lingering),
        }
    }

    pub(super) const fn is_paced(&self) -> bool {
        matches!(self, Self::Paced(_))
    }

    /// Returns when `window` is due, and may move `timer` earlier. The pace is ignored while
    /// draining.
    pub(super) fn due<T>(
        &self,
        window: &mut Window<T>,
        moment: &DueInputs,
        timer: &mut Option<Instant>,
    ) -> Due {
        match self {
            Self::Paced(_) if moment.upstream.draining => Lingering.due(window, moment),
            Self::Paced(paced) => paced.due(window, moment, timer),
            Self::Lingering(lingering) => lingering.due(window, moment),
        }
    }

    /// Returns whether the due `window` stays due, and needs the same sort of permit, whatever
    /// happens to other windows and to the pace. Only such a window may be parked.
    pub(super) fn stays_due<T>(&self, window: &Window<T>, now: Instant) -> bool {
        let has_lingered = |oldest| after(oldest, window.settings.linger) <= now;
        let is_keyed_apart = window.cut_short().is_some() || window.has_hot_key();
        window.cadence.is_idle()
            && !is_keyed_apart
            && (self.is_paced() && window.closes() == Close::Adaptive
                || window.is_full()
                || window.oldest().is_some_and(has_lingered))
    }

    /// Returns the number of entries at which the limit's algorithm considers a batch full.
    pub(super) fn full_entries(&self) -> u64 {
        match self {
            Self::Paced(Paced(pacing)) => pacing.full.into(),
            Self::Lingering(_) => u64::MAX,
        }
    }

    /// Returns whether the limit's algorithm currently sees no gain in waiting for calls to merge.
    pub(super) const fn sends_at_once(&self) -> bool {
        match self {
            Self::Paced(Paced(pacing)) => pacing.full == 1,
            Self::Lingering(_) => false,
        }
    }

    /// Returns whether a paced `window` holds more than a full batch. Its calls then compete for
    /// the next batch, even if no permit was denied.
    pub(super) fn has_backlog<T>(&self, window: &Window<T>) -> bool {
        self.is_paced() && window.count() > u64::from(window.full_entries())
    }

    pub(super) fn is_unpaced<T>(&self, window: &Window<T>, closed_by: ClosedBy) -> bool {
        matches!(self, Self::Paced(paced) if paced.is_unpaced(window, closed_by))
    }
}
