//! Detects that merging is *futile* for a method: its calls wait together, but cannot share
//! batches. The scheduler then lets them skip their windows (`admit/skip.rs`). This file also has
//! the types that explain a batch's size. PURE (no clock, IO or async).
//!
//! Calls that each carry their own token, or that all have one hot key, are sent singly however
//! long they wait, so delaying them gains nothing. Such a waiting call is *lone*. For example, if 8
//! lone calls are queued while three batches of one are sent, and 8 still are at the next poll, the
//! evidence is 3 × 8 + 8 = 32. Merging is then futile for a second, or until a batch merges calls.

use std::time::{Duration, Instant};

use crate::{batch::ClosedBy, limit::BoundBy};

/// The number of lone calls, summed over successive batches, that shows merging to be futile.
const EVIDENCE: u64 = 32;
/// A poll is evidence only if at most one in this many waiting calls is not lone.
const EXCEPTIONS: u64 = 10;
/// How long the finding lasts. It must expire, because calls that skip their windows cannot show
/// that they would merge again.
const HOLDS: Duration = Duration::from_secs(1);

/// Why the latest batches of a kind held one call each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NotMerging {
    /// No batch was sent recently.
    #[default]
    NoCalls,
    /// The upstream shows no queue that would make merging worth its delay.
    NoQueue,
    /// A larger batch would be rejected, or answered too late.
    Bounded,
    /// No calls that could share a batch were queued at the same time.
    NoCompany,
}

/// Why a batch was sent when it was, and why it was not larger.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Reasons {
    /// The number of calls in the batch.
    pub calls: usize,
    /// Why its window was due.
    pub closed_by: ClosedBy,
    /// What limited its size.
    pub bound_by: BoundBy,
    /// How long its first call waited for the window to be due.
    pub until_due: Duration,
    /// How long that call then waited for a permit.
    pub until_permit: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Merging {
    /// The lone calls at the latest poll, or 0 if that poll was not evidence.
    lone: u64,
    /// The sum of `lone` over the batches sent since the last merge or finding.
    evidence: u64,
    until: Option<Instant>,
}

impl Merging {
    /// Records a poll that found `lone` lone calls among `waiting` calls. Returns whether the
    /// evidence is now complete, which starts or renews the finding.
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

    /// Records that a batch of `calls` is sent. A shared batch resets the evidence and the finding.
    pub(crate) fn leaves(&mut self, calls: usize) {
        match calls {
            ..=1 => self.evidence += self.lone,
            _ => *self = Self::default(),
        }
    }

    /// Returns when the finding expires.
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
