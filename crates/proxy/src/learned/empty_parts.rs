//! What a wholly empty part of a read stands for, as single calls have shown.
//!
//! It is an answer with some servers, and a placeholder for an absent record with others. A server may
//! use it for both, so each such read is resent until enough of them in a row have agreed.

use std::time::Duration;

use ferry_layers::wire::rules::Matching;

use super::{proof::Proof, subject::Subject};
use crate::{breaker::Backlog, gated::Gated};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// The caller's own method gives the same.
    Answer,
    /// It gives the status under `reply.missing`.
    Absence,
}

#[derive(Debug)]
pub(crate) struct EmptyParts {
    /// Whether the policy says that the part of an existing record has its key.
    is_keyed: bool,
    state: Gated<State>,
}

#[derive(Debug, Default)]
struct State {
    answers: Proof,
    absences: Proof,
    backlog: Backlog,
    /// Calls have backed up although resends kept confirming absences.
    has_backed_up: bool,
}

impl EmptyParts {
    pub(super) fn new(subject: &Subject) -> Self {
        Self {
            is_keyed: matches!(subject.plan.rules().matching, Matching::Key(_)),
            state: Gated::new(State::default(), |state| {
                state.has_backed_up || !state.absences.holds()
            }),
        }
    }

    /// `None` while such reads are resent. An existing record may be empty too, however many were
    /// absent before. So ferry goes on confirming absences as long as the server keeps up.
    pub(crate) fn meaning(&self) -> Option<Meaning> {
        self.state.with(|state, _| {
            if state.answers.holds() {
                return Some(Meaning::Answer);
            }
            let is_absence = self.is_keyed && state.has_backed_up && state.absences.holds();
            is_absence.then_some(Meaning::Absence)
        })
    }

    /// A resent read has shown this `meaning`, or neither.
    pub(crate) fn on_confirmation(&self, meaning: Option<Meaning>) {
        self.state.with(|state, _| {
            let proofs = [
                (Meaning::Answer, &mut state.answers),
                (Meaning::Absence, &mut state.absences),
            ];
            for (own, proof) in proofs {
                if meaning == Some(own) {
                    proof.agree();
                } else {
                    proof.refute();
                }
            }
        });
    }

    /// The first call of a batch has `waited`.
    pub(super) fn on_wait(&self, waited: Duration) {
        if !self.state.is_clear() {
            self.state.with(|state, now| {
                state.has_backed_up = state.backlog.on_wait(now, waited);
            });
        }
    }
}
