//! Whether the calls that wait could share batches. PURE.
//!
//! Calls with a token each, or on one hot key, leave one by one however long they wait. Holding
//! them back then only slows them down.

use std::time::{Duration, Instant};

use crate::{batch::ClosedBy, limit::BoundBy};

/// The evidence needed: lone calls that wait, plus those that did when the last batches left.
const EVIDENCE: u64 = 32;
/// At most one in this number of the entries that wait may have company.
const EXCEPTIONS: u64 = 10;
/// How long the finding holds. Calls that do not wait cannot show that they would merge.
const HOLDS: Duration = Duration::from_secs(1);

/// Why the latest batches of a kind held one call each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotMerging {
    /// There has been no batch lately.
    #[default]
    NoCalls,
    /// The upstream shows no queue that would make merging worth its delay.
    NoQueue,
    /// A larger batch would be refused, or answered too late.
    Bounded,
    /// No calls that may share a batch waited together.
    NoCompany,
}

/// Why a batch left when it did, and why it was no larger.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Reasons {
    /// The calls in it.
    pub calls: usize,
    /// Why its window was due.
    pub closed_by: ClosedBy,
    /// What limited its size.
    pub bound_by: BoundBy,
    /// How long its first call waited for the window to be due.
    pub until_due: Duration,
    /// How long it then waited for a permit.
    pub until_permit: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Merging {
    /// Lone entries at the latest look, if nearly all were lone.
    lone: u64,
    /// The sum of those at each batch since the last that merged calls.
    evidence: u64,
    until: Option<Instant>,
}

impl Merging {
    /// `lone` counts the calls without company among those that are `waiting`. Returns whether they
    /// complete the evidence.
    pub(crate) fn look(&mut self, now: Instant, lone: u64, waiting: u64) -> bool {
        let is_evidence = lone >= 2 && (waiting - lone) * EXCEPTIONS <= waiting;
        self.lone = if is_evidence { lone } else { 0 };
        let is_complete = self.evidence + self.lone >= EVIDENCE;
        if is_complete {
            (self.evidence, self.until) = (0, Some(now + HOLDS));
        }
        self.until.take_if(|until| *until <= now);
        is_complete
    }

    /// A batch with this number of `calls` leaves.
    pub(crate) fn leaves(&mut self, calls: usize) {
        match calls {
            ..=1 => self.evidence += self.lone,
            _ => *self = Self::default(),
        }
    }

    /// When the finding lapses.
    pub(crate) const fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) const fn is_futile(&self) -> bool {
        self.until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_futile_from_enough_lone_calls_until_a_merge_or_a_second_later() {
        let (mut merging, now) = (Merging::default(), Instant::now());
        merging.look(now, 100, 200);
        assert!(!merging.is_futile(), "half of them have company");
        for _ in 0..4 {
            assert!(!merging.is_futile());
            merging.look(now, 8, 8);
            merging.leaves(1);
        }
        assert!(merging.is_futile());
        merging.leaves(2);
        assert!(!merging.is_futile());
        merging.look(now, 100, 100);
        assert!(merging.is_futile());
        merging.look(now + HOLDS, 0, 0);
        assert!(!merging.is_futile());
    }
}
