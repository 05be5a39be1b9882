//! The breakers that stop a method, or one of its models, from merging when the upstream's answers
//! contradict the policy. The route reads them, and the pipeline reports to them.

mod evidence;
mod state;

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, Hasher, RandomState},
    sync::{Arc, Mutex},
};

use ferry_layers::{
    batch::Close,
    limit::Algorithm,
    lock::lock,
    wire::{Piece, Plan, rules::Guess},
};
use ferry_policy::{Method, Mode, Policy, kserve};
use prometheus::{IntCounter, IntCounterVec};
use prost_reflect::MessageDescriptor;

pub(crate) use self::{
    evidence::Breaker,
    state::{Cause, Phase, Trigger},
};

/// The most models of a method that have a breaker. Calls of further ones do not merge.
const MAX_MODELS: usize = 1_024;
/// The most of them that a description names.
const MAX_NAMED: usize = 16;

/// The counters of all breakers.
#[derive(Clone, Debug)]
pub struct BreakerMetrics {
    pub(crate) suspended: IntCounterVec,
    pub(crate) audits: IntCounterVec,
}

impl BreakerMetrics {
    /// Exports the series of the method with this `path` at zero, so that a first increase shows.
    pub fn start_at_zero(&self, path: &str) {
        self.suspended
            .with_label_values(&[path, Trigger::Doubt.label()]);
        self.audits.with_label_values(&[path, "different"]);
    }
}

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
    batches_at_once: bool,
    metrics: BreakerMetrics,
}

impl Subject {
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
    /// The method's own. If it has models, this one is open, for those beyond the bound.
    own: Arc<Breaker>,
    models: Mutex<HashMap<u64, Arc<Breaker>>>,
    hasher: RandomState,
}

impl Breakers {
    /// The breakers for a `method` of `policy`, which know nothing yet.
    pub fn new(policy: &Policy, method: &Method, metrics: &BreakerMetrics) -> Self {
        let audited = policy
            .extensions()
            .audited
            .iter()
            .find(|it| it.0 == method.path);
        let (rules, has_fixed_linger) = (method.plan.rules(), method.window.close == Close::Fixed);
        // A write that returns its records has their own keys, so the batches asked for need not wait.
        let is_trusted = has_fixed_linger && rules.returns_entries && !rules.read;
        let subject = Subject {
            path: method.path.clone(),
            plan: Arc::clone(&method.plan),
            audited: audited.map(|(_, reply)| reply.clone()),
            guess: method
                .plan
                .guess()
                .filter(|_| method.mode == Mode::Enforce && !is_trusted),
            batches_at_once: has_fixed_linger || policy.limit.algorithm == Algorithm::Fixed,
            metrics: metrics.clone(),
        };
        Self {
            own: Arc::new(Breaker::new(Arc::new(subject), None)),
            models: Mutex::default(),
            hasher: RandomState::new(),
        }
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

    /// Why the method, or some of its models, may not merge now.
    pub fn why_not_merging(&self) -> Option<String> {
        if !self.subject().plan.rules().has_models {
            return self.own.why_not_merging();
        }
        let mut all: Vec<_> = lock(&self.models)
            .values()
            .filter_map(|it| it.why_not_merging())
            .collect();
        all.sort();
        all.dedup();
        all.truncate(MAX_NAMED);
        (!all.is_empty()).then(|| all.join(". "))
    }

    /// Whether some model of the method may merge now.
    pub fn has_merging_model(&self) -> bool {
        lock(&self.models)
            .values()
            .any(|it| it.phase() == Phase::Merging)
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
