//! One suspension of merging. It counts the outcomes of unbatched calls, from which its back-off
//! decides whether to end, shorten or extend it. PURE (no clock, IO or async).

use std::time::Instant;

use tonic::Code;

use super::{event::Answer, evidence::Evidence, terms::Exit};

/// This many failed unbatched calls show that batches failed because of an outage, not because of
/// merging. The failures must also reach the share that `SINGLES_PER_FAILURE` sets.
const FAILED_SINGLES: u64 = 3;
/// At least one in this many unbatched calls must have failed to show an outage.
const SINGLES_PER_FAILURE: u64 = 3;
/// If at least this many unbatched calls are denied from the start of a suspension, and then one is
/// not, the denial was not specific to the batch method.
const DENIED_SINGLES: u64 = 3;
/// Bisecting large batches takes more requests than single calls once one call in this number fails.
const BREAK_EVEN: u64 = 6;

#[derive(Debug)]
pub(super) struct Suspension {
    pub(super) evidence: Evidence,
    /// `None` if it lasts until an operator ends it.
    pub(super) until: Option<Instant>,
    singles: u64,
    failed: u64,
    /// The number of unbatched calls that were denied; `None` once one was not denied.
    denied: Option<u64>,
}

impl Suspension {
    pub(super) const fn new(evidence: Evidence, until: Option<Instant>) -> Self {
        Self {
            evidence,
            until,
            singles: 0,
            failed: 0,
            denied: Some(0),
        }
    }

    pub(super) fn holds(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    pub(super) const fn exit(&self) -> Exit {
        self.evidence.trigger.terms().exit
    }

    /// Records the `answer` to an unbatched call. Returns whether the answers show that merging was
    /// not the cause of the suspension.
    pub(super) fn is_refuted_by(&mut self, now: Instant, answer: Answer) -> bool {
        self.singles += 1;
        let counts = match answer {
            Answer::Ok => false,
            Answer::Denied(code) | Answer::Failed(code) => {
                self.exit() != Exit::FewFailures || self.evidence.fatal.has(code)
            }
        };
        self.failed += u64::from(counts);
        match self.exit() {
            Exit::Outage if self.holds(now) => {
                self.failed >= FAILED_SINGLES && self.failed * SINGLES_PER_FAILURE >= self.singles
            }
            Exit::Access if matches!(answer, Answer::Denied(_)) => {
                self.denied = self.denied.map(|count| count + 1);
                false
            }
            Exit::Access => self.denied.take() >= Some(DENIED_SINGLES),
            _ => false,
        }
    }

    /// Returns whether `answer` suggests that the batch method is not a stub after all: one of the
    /// first unbatched calls got UNIMPLEMENTED too, from the callers' own method.
    pub(super) fn is_disputed_by(&self, answer: Answer) -> bool {
        self.exit() == Exit::Change
            && self.singles <= FAILED_SINGLES
            && answer == Answer::Failed(Code::Unimplemented)
    }

    /// Extends the suspension to `until` if unbatched calls still fail too often for bisection to
    /// pay, and returns whether it did. Testing that with batches would overload the upstream
    /// again.
    pub(super) fn renew(&mut self, until: Instant) -> bool {
        let is_renewed =
            self.exit() == Exit::FewFailures && self.failed * BREAK_EVEN >= self.singles;
        if is_renewed {
            self.until = Some(until);
            self.singles /= 2;
            self.failed /= 2;
        }
        is_renewed
    }
}
