//! One suspension, and what the single calls during it show. PURE.

use std::time::Instant;

use tonic::Code;

use super::{event::Answer, evidence::Evidence, terms::Exit};

/// Merging was not why batches failed once this many unbatched calls have failed too, if they also
/// reach the share that `SINGLES_PER_FAILURE` sets.
const FAILED_SINGLES: u64 = 3;
/// At least one in this many unbatched calls must have failed to show an outage.
const SINGLES_PER_FAILURE: u64 = 3;
/// The number of denied single calls that shows that a denial was not about the batch method.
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
    /// The denied single calls; `None` once one was permitted.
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

    /// Counts a single call. Returns whether merging turns out not to have been the cause.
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

    /// Whether this `answer` of one of its first single calls suggests that the batch method is no stub:
    /// the callers' own method passes on the same status.
    pub(super) fn is_disputed_by(&self, answer: Answer) -> bool {
        self.exit() == Exit::Change
            && self.singles <= FAILED_SINGLES
            && answer == Answer::Failed(Code::Unimplemented)
    }

    /// Extends it `until` then, if single calls show that bisection would still not pay. A batch could
    /// show that only by overloading the upstream again.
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
