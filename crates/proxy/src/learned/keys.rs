//! Tests a method's guessed keys against the replies that the pipeline reports. This is the
//! thread-safe driver of `trials.rs`, which holds the logic.

use std::{sync::Arc, time::Duration};

use ferry_wire::{Echo, Fields, Guess, Piece, Trust};

use super::{
    guesses::GuessState,
    subject::Subject,
    trials::{Trials, Urgency},
};
use crate::{
    breaker::{Backlog, Breaker, Event, Evidence, Scope, Trigger},
    gated::Gated,
};

#[derive(Debug)]
pub(crate) struct GuessedKeys {
    subject: Arc<Subject>,
    breaker: Arc<Breaker>,
    state: Gated<State>,
}

#[derive(Debug)]
struct State {
    trials: Trials,
    backlog: Backlog,
}

impl GuessedKeys {
    /// Returns `None` if the method has no guessed key.
    pub(super) fn new(subject: &Arc<Subject>, breaker: &Arc<Breaker>) -> Option<Self> {
        let is_inferred = match subject.guess? {
            Guess::Rows => return None,
            Guess::Clues => false,
            Guess::Key => true,
        };
        let plan = &subject.plan;
        let state = State {
            trials: Trials::new(plan.guessed_fields(), plan.shape().read, is_inferred),
            backlog: Backlog::default(),
        };
        Some(Self {
            subject: Arc::clone(subject),
            breaker: Arc::clone(breaker),
            state: Gated::new(state, |state| state.trials.is_settled()),
        })
    }

    /// Returns the standing of the keys for a batch whose first call has waited for `waited`. Calls
    /// may merge before the tests are complete, because every shared reply is still checked against
    /// the keys.
    pub(super) fn standing(&self, waited: Duration) -> GuessState {
        if self.state.is_clear() {
            return GuessState::PROVEN;
        }
        self.state.with(|State { trials, backlog }, now| {
            let urgency = if backlog.on_wait(now, waited) {
                Urgency::Backlog
            } else if self.subject.is_fixed {
                Urgency::FixedBatching
            } else {
                Urgency::None
            };
            let what = "the reply to a single call does not repeat its key";
            let objection = || Evidence::new(Trigger::Guess, what).see("reply.match");
            let may_merge = trials.is_settled() || trials.allow_early(urgency);
            GuessState {
                max_entries: may_merge.then_some(u32::MAX),
                is_proven: trials.is_settled(),
                is_disputed: trials.is_disputed(),
                objection: trials.is_refuted().then(objection),
                progress: trials.progress(),
            }
        })
    }

    pub(super) fn trust(&self) -> Trust {
        self.state.with(|state, _| state.trials.trust())
    }

    /// Tests the keys against the batch method's `reply` to a batch of one, which held `piece`.
    pub(crate) fn test(&self, scope: Scope, piece: &Piece, reply: &[u8]) {
        let Some(echoes) = self.subject.plan.echoes(reply, piece) else {
            return;
        };
        let is_refuted = self.state.with(|state, _| {
            state.trials.on_test(&echoes);
            state.trials.is_refuted()
        });
        if is_refuted && echoes.contains(&Some(Echo::Different)) {
            let standing = self.standing(Duration::ZERO);
            self.breaker.notices.warn(|_| standing.describe(""));
        } else {
            self.breaker.on(|| scope, &Event::Agreed);
        }
    }

    /// Tests the keys against a `reply` from the caller's own method. A resent read can thus settle
    /// its dispute, and fixed batching can merge its first burst of writes. Does nothing for an
    /// inferred key, which only the batch method can confirm.
    pub(crate) fn test_own(&self, piece: &Piece, reply: &[u8]) {
        let plan = &self.subject.plan;
        if self.subject.guess == Some(Guess::Clues)
            && (plan.shape().read || self.subject.is_fixed)
            && !self.state.is_clear()
            && let Some(echoes) = plan.own_echoes(reply, piece)
        {
            self.state
                .with(|state, _| state.trials.on_own_reply(&echoes));
        }
    }

    /// Records that a shared reply seemed reordered, judging by `fields`. Returns whether further
    /// tests may settle the dispute, which is the case if the tests were not yet complete.
    pub(super) fn dispute(&self, fields: Fields, evidence: &Evidence) -> bool {
        if fields.is_empty() {
            return false;
        }
        if !self.subject.plan.shape().read {
            self.breaker
                .notices
                .warn(|with_data| Some(evidence.describe(with_data)));
        }
        self.state.with(|state, _| {
            let was_complete = state.trials.is_complete();
            state.trials.on_dispute(fields);
            !was_complete
        })
    }
}
