//! What a wholly empty part of a read stands for, as single calls have shown.
//!
//! It is an answer with some servers, and a placeholder for an absent record with others. A server may
//! use it for both, so each such read is resent until enough of them in a row have agreed.

use std::time::Duration;

use ferry_layers::wire::rules::Missing;

use super::proof::Proof;
use crate::{breaker::Backlog, gated::Gated};

/// Once the meaning is known, one such read in this number is still resent. Nothing else could refute it.
const RECHECK_ONE_IN: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The caller's own method gives the same.
    Answer,
    /// It gives the status under `reply.missing`.
    Absence,
}

/// What a read with an empty part got when it was resent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Of(Meaning),
    /// A record, which may have been created meanwhile.
    Record,
    OtherError,
}

#[derive(Debug)]
pub(crate) struct EmptyParts(Gated<State>);

#[derive(Debug, Default)]
struct State {
    /// The policy gives absent records a status.
    expects_absences: bool,
    answers: Proof,
    absences: Proof,
    /// That resends find no record.
    no_records: Proof,
    backlog: Backlog,
    /// Calls have backed up while resends only confirmed what is likely.
    has_backed_up: bool,
    unchecked: u32,
}

impl State {
    const fn likely(&self) -> Option<Meaning> {
        if self.answers.holds() {
            Some(Meaning::Answer)
        } else if self.absences.holds() {
            Some(Meaning::Absence)
        } else {
            None
        }
    }

    /// Where records can be absent, an empty part may have both meanings, however many had one before. And
    /// a batch may lack a record that a single call finds. So those resends go on as long as the server keeps up.
    const fn known(&self) -> Option<Meaning> {
        let is_certain = self.answers.holds() && self.no_records.holds() && !self.expects_absences;
        if is_certain || self.has_backed_up {
            self.likely()
        } else {
            None
        }
    }
}

impl EmptyParts {
    pub(super) fn new(missing: Option<Missing>) -> Self {
        let state = State {
            expects_absences: matches!(missing, Some(Missing::Status(_))),
            ..State::default()
        };
        Self(Gated::new(state, |state| state.likely() == state.known()))
    }

    /// That of one empty part; `None` if its read is to be resent.
    pub(crate) fn next_meaning(&self) -> Option<Meaning> {
        self.0.with(|state, _| {
            let meaning = state.known()?;
            state.unchecked = (state.unchecked + 1) % RECHECK_ONE_IN;
            (state.unchecked > 0).then_some(meaning)
        })
    }

    pub(crate) fn on_confirmation(&self, confirmation: Confirmation) {
        self.0.with(|state, _| {
            if confirmation == Confirmation::Record {
                return state.no_records.refute();
            }
            state.no_records.agree();
            let proofs = [
                (Meaning::Answer, &mut state.answers),
                (Meaning::Absence, &mut state.absences),
            ];
            for (meaning, proof) in proofs {
                if confirmation == Confirmation::Of(meaning) {
                    proof.agree();
                } else {
                    proof.refute();
                }
            }
        });
    }

    /// The first call of a batch has `waited`.
    pub(super) fn on_wait(&self, waited: Duration) {
        if !self.0.is_clear() {
            self.0.with(|state, now| {
                state.has_backed_up |= state.backlog.on_wait(now, waited);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(count: usize, confirmation: Confirmation) -> EmptyParts {
        let parts = EmptyParts::new(None);
        (0..count).for_each(|_| parts.on_confirmation(confirmation));
        parts
    }

    #[test]
    fn a_known_meaning_is_still_checked_and_can_be_refuted() {
        let parts = after(32, Confirmation::Of(Meaning::Answer));
        let resent = (0..128).filter(|_| parts.next_meaning().is_none());
        assert_eq!(resent.count(), 2);
        parts.on_confirmation(Confirmation::OtherError);
        assert_eq!(parts.next_meaning(), None);
    }

    #[test]
    fn only_a_backlog_ends_the_resends_for_absences_or_new_records() {
        for meaning in [Meaning::Answer, Meaning::Absence] {
            let parts = after(32, Confirmation::Of(meaning));
            parts.on_confirmation(Confirmation::Record);
            parts.on_wait(Duration::from_millis(10));
            assert_eq!(parts.next_meaning(), None);
            parts.on_wait(Duration::from_secs(1));
            assert_eq!(parts.next_meaning(), Some(meaning));
        }
    }

    #[test]
    fn a_backlog_alone_proves_nothing() {
        let parts = after(31, Confirmation::Of(Meaning::Absence));
        parts.on_wait(Duration::from_secs(1));
        assert_eq!(parts.next_meaning(), None);
    }
}
