//! Tests whether a model's replies split into one row for each row of their requests.

use std::sync::{Arc, Mutex};

use ferry_layers::{
    clock::now,
    lock::lock,
    wire::{Piece, key_hash, rules::Guess},
};
use ferry_policy::kserve;

use super::{
    guesses::Standing,
    model::{ConfigAnswer, Model, Rows},
    proof::Proof,
    subject::Subject,
};
use crate::breaker::{Breaker, Event, Evidence, Scope, Trigger};

#[derive(Debug)]
pub(crate) struct ModelRows {
    subject: Arc<Subject>,
    breaker: Arc<Breaker>,
    /// False if this stands for all models beyond the bound. It then never gets a configuration.
    is_one_model: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    model: Model,
    proof: Proof,
}

impl ModelRows {
    /// `None` if the method has no models.
    pub(super) fn new(
        subject: &Arc<Subject>,
        breaker: &Arc<Breaker>,
        is_one_model: bool,
    ) -> Option<Self> {
        (subject.guess == Some(Guess::Rows)).then(|| Self {
            subject: Arc::clone(subject),
            breaker: Arc::clone(breaker),
            is_one_model,
            state: Mutex::default(),
        })
    }

    /// No reply can check whose row is whose, so calls merge only once the proof is complete.
    pub(super) fn standing(&self) -> Standing {
        let State { model, proof } = &*lock(&self.state);
        let max_entries = if proof.holds() { model.max_rows } else { None };
        Standing {
            max_entries,
            is_proven: max_entries.is_some(),
            is_disputed: false,
            objection: proof.objection.clone(),
            progress: proof.progress(),
        }
    }

    pub(super) fn is_untested(&self) -> bool {
        let proof = &lock(&self.state).proof;
        !proof.has_begun() && proof.objection.is_none()
    }

    /// Whether the `reply` to this number of `rows` like those of `piece` may be split.
    pub(crate) fn check(&self, piece: &Piece, rows: u32, reply: &[u8]) -> bool {
        let input = key_hash([&piece.partition()[..]]);
        let version = key_hash([kserve::version(reply)]);
        let shape = self.subject.plan.row_shapes(reply, rows);
        let mut state = lock(&self.state);
        match state.model.on_rows(input, version, shape) {
            Rows::Usual => return true,
            Rows::OfNewVersion => state.proof = Proof::default(),
            Rows::Ragged => {
                let what = "its outputs do not have one row of a fixed shape for each input row";
                state.proof.refute();
                state.proof.objection = Some(Evidence::new(Trigger::Model, what));
                drop(state);
                let notices = &self.breaker.notices;
                notices.warn(|_| self.standing().describe(&notices.prefix));
            }
        }
        false
    }

    /// A test of this `scope` has passed that check.
    pub(crate) fn on_agreement(&self, scope: Scope) {
        let proof = &mut lock(&self.state).proof;
        if !proof.holds() {
            proof.agree();
            self.breaker.on(|| scope, &Event::Agreed);
        }
    }

    /// Returns true if the caller must request the model's configuration, and report the answer.
    pub(crate) fn claim_config_request(&self) -> bool {
        self.is_one_model
            && !self.breaker.suspends_all()
            && lock(&self.state).model.claim_config_request(now())
    }

    pub(crate) fn on_config(&self, answer: ConfigAnswer) {
        if let ConfigAnswer::Unfit(why) = answer {
            let evidence = Evidence::new(Trigger::Model, why);
            self.breaker
                .on(Scope::default, &Event::failed(0, now(), evidence));
        }
        if lock(&self.state).model.on_config(now(), answer) {
            let notices = &self.breaker.notices;
            tracing::info!(
                "{}: {}the server refuses ModelConfig, so only single calls show whether it can merge",
                notices.method,
                notices.prefix
            );
        }
    }
}
