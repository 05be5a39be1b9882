//! The causes of a suspension, and the terms of each. PURE.

use std::{ops::RangeInclusive, time::Duration};

const MINUTE: Duration = Duration::from_secs(60);
const TEN_MINUTES: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// What suspends merging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// Batches fail, although single calls succeed.
    Failures,
    /// The server lacks the batch method.
    Unimplemented,
    /// It may have left that method to a stub, so each trial fails a call.
    Stub,
    /// The method has succeeded, but now refuses one partition.
    PartialStub,
    /// The batch method denies an identity that it has never served.
    Denied,
    Doubt,
    /// Several writes of one batch were in doubt, and failed.
    WritesInDoubt,
    /// Callers of a write have had replies without a field that the descriptors lack, or whose count was wrong.
    LostField,
    Conflict,
    /// Recovery takes more calls than merging saves.
    Cost,
    /// Bisection takes more calls than merging saves, because one failing call makes the upstream
    /// refuse its whole batch.
    Bisection,
    Audit,
    Guess,
    Model,
    /// The rule and the upstream's descriptors disagree. Only a load begins and ends that.
    Descriptors,
}

/// Whose calls are suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Partition,
    Identity,
    Method,
    /// The partition, and its identity or the method once several of their parts agree.
    Widening,
    /// The partition, and the method once a second partition is affected. The harm is too great to
    /// repeat for each, and if tokens keep changing, no partition fails twice.
    Spreading,
}

/// How long a suspension lasts. Causes with one schedule share their strikes. The first in this order
/// that suspends a call is its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Schedule {
    /// Until an operator ends it.
    Lasting,
    Long,
    Medium,
    Brief,
}

/// What else than time ends a suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    None,
    /// Single calls fail too, so this is an outage.
    Outage,
    /// The batch method serves the identity, or its single calls were denied too and no longer are.
    /// One call tries that when the suspension ends, which it does early under lasting overload.
    Access,
    /// The upstream cannot carry the single calls.
    Overload,
    /// A trial has become worth its risk: the server may have been replaced, or cannot carry the single calls.
    Change,
    /// It is waived during a backlog, in which more calls would be shed than batches fail.
    Backlog,
    /// Time alone is not enough: single calls must also rarely get an error that would fail a batch.
    FewFailures,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The `cause` in metrics.
    label: &'static str,
    pub(super) reach: Reach,
    /// The harmful batches that it takes. Evidence that needs no second batch runs up no debt.
    pub(super) strikes: u32,
    pub(super) schedule: Schedule,
    pub(super) exit: Exit,
}

impl Trigger {
    pub(super) const fn terms(self) -> Terms {
        use self::{Reach::*, Schedule::*};
        #[rustfmt::skip]
        let (label, reach, strikes, schedule, exit) = match self {
            Self::Failures      => ("failures", Widening,  3, Brief,   Exit::Outage),
            Self::Unimplemented => ("failures", Method,    1, Brief,   Exit::None),
            Self::Stub          => ("failures", Method,    1, Medium,  Exit::Change),
            Self::PartialStub   => ("failures", Partition, 1, Brief,   Exit::None),
            Self::Denied        => ("failures", Identity,  2, Medium,  Exit::Access),
            Self::Doubt         => ("doubt",    Widening,  2, Brief,   Exit::None),
            Self::WritesInDoubt => ("doubt",    Spreading, 2, Long,    Exit::Overload),
            Self::LostField     => ("doubt",    Spreading, 1, Lasting, Exit::None),
            Self::Conflict      => ("conflict", Partition, 3, Brief,   Exit::Backlog),
            Self::Cost          => ("cost",     Widening,  3, Brief,   Exit::None),
            Self::Bisection     => ("cost",     Widening,  3, Brief,   Exit::FewFailures),
            Self::Audit         => ("audit",    Spreading, 1, Lasting, Exit::None),
            Self::Guess         => ("guess",    Method,    1, Brief,   Exit::None),
            Self::Model         => ("model",    Method,    1, Brief,   Exit::None),
            Self::Descriptors   => ("descriptors", Method, 1, Lasting, Exit::None),
        };
        Terms {
            label,
            reach,
            strikes,
            schedule,
            exit,
        }
    }

    pub(crate) const fn label(self) -> &'static str {
        self.terms().label
    }
}

impl Schedule {
    /// The first length, which doubles with each relapse, and the longest.
    pub(super) const fn lengths(self) -> Option<RangeInclusive<Duration>> {
        match self {
            Self::Lasting => None,
            Self::Long => Some(TEN_MINUTES..=DAY),
            Self::Medium => Some(MINUTE..=DAY),
            Self::Brief => Some(Duration::from_secs(2)..=Duration::from_secs(32)),
        }
    }

    /// Whether the calls that later batches save make up for a strike.
    pub(super) const fn is_paid_off(self) -> bool {
        matches!(self, Self::Brief)
    }

    /// Strikes are forgotten this long after the latest, or after the suspension that it began.
    pub(super) const fn memory(self) -> Duration {
        if self.is_paid_off() {
            MINUTE
        } else {
            TEN_MINUTES
        }
    }
}
