//! The causes of a suspension, and the table of their *terms*: which calls each cause suspends,
//! after how many strikes, for how long, and what ends the suspension early. `backoff.rs` and
//! `ledger.rs` apply the terms. PURE (no clock, IO or async).

use std::{ops::RangeInclusive, time::Duration};

const MINUTE: Duration = Duration::from_secs(60);
const TEN_MINUTES: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The cause of a suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// Batches fail, although unbatched calls succeed.
    Failures,
    /// The server lacks the batch method.
    Unimplemented,
    /// The batch method may be a stub. No probe can confirm that, so only a real call can test the
    /// method: a *trial* (see `learned/presence.rs`). A stub fails each such call.
    Stub,
    /// The batch method has succeeded, but returns UNIMPLEMENTED for one partition.
    PartialStub,
    /// The batch method denies an identity that it has never served.
    Denied,
    /// A reply was in doubt.
    Doubt,
    /// Several writes of one batch were in doubt, and failed.
    WritesInDoubt,
    /// The reply to a write had a field that the descriptors lack, or a wrong count.
    LostField,
    /// A shared batch of writes failed with a status that an entry can cause.
    Conflict,
    /// Recovery takes more calls than merging saves.
    Cost,
    /// Bisection takes more calls than merging saves, because one failing call makes the upstream
    /// refuse its whole batch.
    Bisection,
    /// An audit found that batched and unbatched reads get different answers.
    Audit,
    /// A KServe model's calls cannot merge.
    Model,
    /// The rule is stopped, because it does not fit the upstream's descriptors. Only loading the
    /// policy begins or ends that.
    Descriptors,
}

/// Which calls a cause suspends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    Partition,
    Identity,
    Method,
    /// The partition. Also the identity once several of its partitions have had strikes, and the
    /// method once several identities have.
    Widening,
    /// The partition, and the whole method once a second partition is affected. The harm is too
    /// great to repeat for every partition, and if tokens keep changing, no partition ever fails
    /// twice.
    Spreading,
}

/// How long a suspension lasts. Causes with the same schedule share a back-off, including its
/// strikes. If several suspensions of one level cover a call, `Ledger::admit` returns the cause of
/// the first in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Schedule {
    /// Until an operator ends it.
    Lasting,
    Long,
    Medium,
    Brief,
}

/// The condition, apart from time, that ends a suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    None,
    /// Unbatched calls fail too, which shows an outage.
    Outage,
    /// The batch method serves the identity, or the identity's unbatched calls were denied too and
    /// have stopped being denied. When the suspension expires, one call tries the batch method.
    /// Lasting overload makes it expire early.
    Access,
    /// The upstream is overloaded by the unbatched calls.
    Overload,
    /// A trial has become worth its risk: the server may have been replaced, or is overloaded by
    /// the unbatched calls.
    Change,
    /// The suspension is waived during a backlog, in which shedding would fail more calls than
    /// merging does.
    Backlog,
    /// The suspension is extended while unbatched calls often get an error that would fail a batch.
    FewFailures,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The `cause` in metrics.
    label: &'static str,
    pub(super) reach: Reach,
    /// The number of harmful batches that suspends merging. If it is one, no debt is recorded.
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
    /// Returns the shortest and the longest length of a suspension, or `None` if it does not
    /// expire. The first suspension has the shortest length, and each relapse doubles it.
    pub(super) const fn lengths(self) -> Option<RangeInclusive<Duration>> {
        match self {
            Self::Lasting => None,
            Self::Long => Some(TEN_MINUTES..=DAY),
            Self::Medium => Some(MINUTE..=DAY),
            Self::Brief => Some(Duration::from_secs(2)..=Duration::from_secs(32)),
        }
    }

    /// Returns whether the calls that later batches save can pay off a strike.
    pub(super) const fn is_paid_off(self) -> bool {
        matches!(self, Self::Brief)
    }

    /// Returns how long strikes are remembered, from the latest strike or from the end of the
    /// suspension that it caused.
    pub(super) const fn memory(self) -> Duration {
        if self.is_paid_off() {
            MINUTE
        } else {
            TEN_MINUTES
        }
    }
}
