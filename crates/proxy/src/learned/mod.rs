//! What ferry learns about a method while it runs, with one type for each question. It outlives reloads
//! that change nothing for it. ARCHITECTURE.md has the table of all learned state.

mod absences;
mod audits;
mod conflicts;
mod guesses;
mod keys;
mod knowledge;
mod methods;
mod model;
mod passage;
mod permitted;
mod presence;
mod proof;
mod resends;
mod rows;
mod subject;
mod trials;
mod verdicts;

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, Hasher, RandomState},
    sync::{Arc, Mutex},
};

use ferry_layers::{
    lock::lock,
    wire::{Piece, rules::Learned},
};
use ferry_policy::{MethodState, Policy, kserve};

use self::subject::Subject;
pub(crate) use self::{
    knowledge::Knowledge,
    methods::Refusal,
    model::ConfigAnswer,
    passage::{Company, Passage},
};
use crate::{breaker::Trigger, telemetry::BreakerMetrics};

/// The most models of a method that are known. Calls of further ones do not merge.
const MAX_MODELS: usize = 1_024;
/// The most of them that a description names.
const MAX_NAMED: usize = 16;

/// What is known of one method, and of each of its models.
#[derive(Debug)]
pub struct MethodKnowledge {
    /// The method's own. If it has models, this one is for those beyond the bound, and never merges.
    own: Arc<Knowledge>,
    models: Mutex<HashMap<u64, Arc<Knowledge>>>,
    hasher: RandomState,
    pub(crate) replies: Arc<Learned>,
}

impl MethodKnowledge {
    /// For a `method` of `policy` that has had no calls.
    pub fn new(policy: &Policy, method: &MethodState, metrics: &BreakerMetrics) -> Self {
        let subject = Subject::of(policy, method, metrics);
        Self {
            own: Arc::new(Knowledge::new(Arc::new(subject), None)),
            models: Mutex::default(),
            hasher: RandomState::new(),
            replies: Learned::new(&method.plan),
        }
    }

    /// Whether it still holds for this `method` of `policy`, in front of the same upstream.
    pub fn holds_for(&self, policy: &Policy, method: &MethodState) -> bool {
        let own = self.subject();
        own.is_like(&Subject::of(policy, method, &own.metrics))
    }

    /// Ends all suspensions, and keeps what is proved.
    pub fn resume(&self) {
        self.own.resume();
        lock(&self.models).values().for_each(|it| it.resume());
    }

    /// Whether the upstream has refused the callers' own method, so that only batches serve them.
    pub fn lacks_single_method(&self) -> bool {
        self.own.methods.lacks_own()
    }

    pub(crate) fn subject(&self) -> &Subject {
        &self.own.subject
    }

    /// What applies to a call with this `piece`.
    #[inline]
    pub(crate) fn of(&self, piece: &Piece) -> Arc<Knowledge> {
        match self.subject().plan.rules().has_models {
            true => self.of_model(piece.message()),
            false => Arc::clone(&self.own),
        }
    }

    fn of_model(&self, request: &[u8]) -> Arc<Knowledge> {
        let mut hasher = self.hasher.build_hasher();
        kserve::model(request).for_each(|record| hasher.write(record));
        let mut models = lock(&self.models);
        if let Some(known) = models.get(&hasher.finish()) {
            return Arc::clone(known);
        }
        if models.len() >= MAX_MODELS {
            // Callers can name any number of models that do not exist.
            models.retain(|_, model| !model.is_empty());
        }
        if models.len() >= MAX_MODELS {
            return Arc::clone(&self.own);
        }
        let name = Some(kserve::model_name(request));
        let new = Arc::new(Knowledge::new(
            Arc::clone(&self.own.subject),
            name.as_deref(),
        ));
        models.insert(hasher.finish(), Arc::clone(&new));
        new
    }

    /// Why some or all calls of the method may not merge now. That has the upstream's own words if the
    /// reader `may_see_data` of callers.
    pub fn why_not_merging(&self, may_see_data: bool) -> Option<String> {
        if !self.subject().plan.rules().has_models {
            return self.own.why_not_merging(may_see_data);
        }
        let mut all: Vec<_> = lock(&self.models)
            .values()
            .filter_map(|it| it.why_not_merging(may_see_data))
            .collect();
        all.sort();
        all.dedup();
        all.truncate(MAX_NAMED);
        (!all.is_empty()).then(|| all.join(". "))
    }

    /// Whether some calls of the method may merge now.
    pub fn may_merge(&self) -> bool {
        self.own.may_merge() || lock(&self.models).values().any(|it| it.may_merge())
    }

    /// Whether merging is suspended because a reply had a field that the descriptors lack.
    #[doc(hidden)]
    pub fn has_lost_field(&self) -> bool {
        self.own.breaker.cause() == Some(Trigger::LostField)
    }

    /// The audits so far by their result, if the method has any.
    pub fn audits(&self) -> Option<BTreeMap<&'static str, u64>> {
        let count = |result| (result, self.subject().audits(result).get());
        self.subject()
            .audited
            .as_ref()
            .map(|_| ["same", "different", "inconclusive"].map(count).into())
    }
}
