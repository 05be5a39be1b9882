//! The parts of a method's policy on which all that is learned of it depends.

use std::sync::Arc;

use ferry_layers::{
    batch::Close,
    limit::Algorithm,
    wire::{Plan, rules::Guess},
};
use ferry_policy::{MethodState, Mode, OnError, Policy, Rivals, Stop};
use http::HeaderMap;
use prometheus::IntCounter;
use prost_reflect::MessageDescriptor;
use tonic::Code;

use crate::{breaker::Trigger, telemetry::BreakerMetrics};

#[derive(Debug)]
pub(crate) struct Subject {
    /// The method that clients call.
    pub(crate) path: String,
    pub(crate) plan: Arc<Plan>,
    /// The type of its reply, if it is audited.
    pub(crate) audited: Option<MessageDescriptor>,
    pub(super) guess: Option<Guess>,
    /// The policy asks for batches from the first call on.
    pub(super) is_fixed: bool,
    /// Why no calls may merge, whatever is learned.
    pub(super) stop: Option<Stop>,
    /// A suspension for a field that only one of these sends ends with that release.
    pub(super) rivals: Rivals,
    /// Whether a reply of the batch method can be turned into that of the caller's own.
    pub(super) can_convert: bool,
    /// For asking a replica whether it has the count that the plan checks.
    pub(crate) reflection_headers: HeaderMap,
    /// What else the evidence depends on.
    target: String,
    on_error: OnError,
    is_observed: bool,
    pub(super) metrics: BreakerMetrics,
}

impl Subject {
    pub(super) fn of(policy: &Policy, method: &MethodState, metrics: &BreakerMetrics) -> Self {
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
            stop: policy.stop(&method.path).cloned(),
            rivals: policy.rivals(&method.path).cloned().unwrap_or_default(),
            can_convert: policy.converts_replies(&method.path),
            reflection_headers: policy.reflection().headers.clone(),
            target: method.target.clone(),
            on_error: method.on_error.clone(),
            is_observed,
            metrics: metrics.clone(),
        }
    }

    /// Whether the policy says that an entry may cause UNIMPLEMENTED.
    pub(crate) fn bisects_unimplemented(&self) -> bool {
        self.on_error.bisect.contains(&Code::Unimplemented)
    }

    pub(super) fn is_like(&self, other: &Self) -> bool {
        let audited = [self, other].map(|it| it.audited.as_ref().map(|it| it.descriptor_proto()));
        self.plan.is_like(&other.plan)
            && audited[0] == audited[1]
            && self.guess == other.guess
            && self.stop == other.stop
            && self.rivals == other.rivals
            && self.can_convert == other.can_convert
            && (&self.target, &self.on_error) == (&other.target, &other.on_error)
            && (self.reflection_headers == other.reflection_headers
                || self.plan.rules().known.counts.is_empty())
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
