//! The breakers that stop calls from merging when the upstream's answers contradict the policy. The
//! windows read them, and the pipeline reports to them. They outlive reloads that change nothing for them.

mod account;
mod evidence;
mod hold;
mod ledger;
mod model;
mod one;
mod permitted;
mod presence;
mod proof;
mod trials;

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, Hasher, RandomState},
    sync::{Arc, Mutex},
};

use crate::telemetry::BreakerMetrics;
use ferry_layers::{
    batch::Close,
    limit::Algorithm,
    lock::lock,
    wire::{
        Piece, Plan,
        rules::{Guess, Learned},
    },
};
use ferry_policy::{MethodState, Mode, OnError, Policy, kserve};
use prometheus::IntCounter;
use prost_reflect::MessageDescriptor;
use tonic::Code;

pub(crate) use self::{
    evidence::{Evidence, Scope, Trigger, Verdict},
    model::ConfigAnswer,
    one::{Breaker, Company, Passage},
};

/// The most models of a method that have a breaker. Calls of further ones do not merge.
const MAX_MODELS: usize = 1_024;
/// The most of them that a description names.
const MAX_NAMED: usize = 16;

/// What the breakers of one method share.
#[derive(Debug)]
pub(crate) struct Subject {
    /// The method that clients call.
    pub(crate) path: String,
    pub(crate) plan: Arc<Plan>,
    /// The type of its reply, if it is audited.
    pub(crate) audited: Option<MessageDescriptor>,
    guess: Option<Guess>,
    /// The policy asks for batches from the first call on.
    is_fixed: bool,
    /// What else the evidence depends on.
    target: String,
    on_error: OnError,
    is_observed: bool,
    metrics: BreakerMetrics,
}

impl Subject {
    fn of(policy: &Policy, method: &MethodState, metrics: &BreakerMetrics) -> Self {
        let is_observed = method.mode == Mode::Observe;
        let guess = if is_observed {
            None
        } else {
            method.plan.guess()
        };
        let is_fixed =
            method.window.close == Close::Fixed || policy.limit.algorithm == Algorithm::Fixed;
        Self {
            path: method.path.clone(),
            plan: Arc::clone(&method.plan),
            audited: method.audited.clone(),
            guess,
            is_fixed,
            target: method.target.clone(),
            on_error: method.on_error.clone(),
            is_observed,
            metrics: metrics.clone(),
        }
    }

    /// Whether it writes through another method than its callers' own, which one call tries first.
    fn tries_first(&self) -> bool {
        let rules = self.plan.rules();
        rules.own_path.is_some() && !rules.read && !self.is_fixed && !self.is_observed
    }

    /// Whether the policy says that an entry may cause UNIMPLEMENTED.
    fn bisects_unimplemented(&self) -> bool {
        self.on_error.bisect.contains(&Code::Unimplemented)
    }

    fn is_like(&self, other: &Self) -> bool {
        let audited = [self, other].map(|it| it.audited.as_ref().map(|it| it.descriptor_proto()));
        self.plan.is_like(&other.plan)
            && audited[0] == audited[1]
            && self.guess == other.guess
            && (&self.target, &self.on_error) == (&other.target, &other.on_error)
            && self.is_observed == other.is_observed
            && (self.is_fixed == other.is_fixed || self.guess != Some(Guess::Clues))
    }

    pub(crate) fn audits(&self, result: &str) -> IntCounter {
        self.metrics
            .audits
            .with_label_values(&[&*self.path, result])
    }

    pub(crate) fn count_suspended(&self, trigger: Trigger) {
        self.metrics
            .suspended
            .with_label_values(&[&*self.path, trigger.label()])
            .inc();
    }
}

/// The breakers of one method.
#[derive(Debug)]
pub struct Breakers {
    /// The method's own. If it has models, this one is for those beyond the bound, and never merges.
    own: Arc<Breaker>,
    models: Mutex<HashMap<u64, Arc<Breaker>>>,
    hasher: RandomState,
    pub(crate) replies: Arc<Learned>,
}

impl Breakers {
    /// The breakers for a `method` of `policy`, which know nothing yet.
    pub fn new(policy: &Policy, method: &MethodState, metrics: &BreakerMetrics) -> Self {
        let subject = Subject::of(policy, method, metrics);
        Self {
            own: Arc::new(Breaker::new(Arc::new(subject), None)),
            models: Mutex::default(),
            hasher: RandomState::new(),
            replies: Learned::new(&method.plan),
        }
    }

    /// Whether what they know still holds for this `method` of `policy`, before the same upstream.
    pub fn hold_for(&self, policy: &Policy, method: &MethodState) -> bool {
        let own = self.subject();
        own.is_like(&Subject::of(policy, method, &own.metrics))
    }

    /// Ends all suspensions, and keeps what is proved.
    pub fn resume(&self) {
        self.own.resume();
        lock(&self.models).values().for_each(|it| it.resume());
    }

    pub(crate) fn subject(&self) -> &Subject {
        &self.own.subject
    }

    /// The breaker for a call with this `piece`.
    #[inline]
    pub(crate) fn of(&self, piece: &Piece) -> Arc<Breaker> {
        match self.subject().plan.rules().has_models {
            true => self.of_model(piece.message()),
            false => Arc::clone(&self.own),
        }
    }

    fn of_model(&self, request: &[u8]) -> Arc<Breaker> {
        let mut hasher = self.hasher.build_hasher();
        kserve::model(request).for_each(|record| hasher.write(record));
        let mut models = lock(&self.models);
        if let Some(known) = models.get(&hasher.finish()) {
            return Arc::clone(known);
        }
        if models.len() >= MAX_MODELS {
            // Callers can name any number of models that do not exist.
            models.retain(|_, breaker| !breaker.knows_nothing());
        }
        if models.len() >= MAX_MODELS {
            return Arc::clone(&self.own);
        }
        let name = Some(kserve::model_name(request));
        let new = Arc::new(Breaker::new(Arc::clone(&self.own.subject), name));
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

    /// Whether no call has yet tried the batch method, so that batches hold one call.
    #[doc(hidden)]
    pub fn is_untried(&self) -> bool {
        self.subject().tries_first() && !self.own.has_worked()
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
