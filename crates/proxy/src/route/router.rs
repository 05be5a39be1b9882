//! The routes of a dispatcher, and the parts that they need beside the dispatcher's own.

use std::sync::{Arc, OnceLock, atomic::AtomicBool};

use ferry_policy::{Merge, Routes};
use prometheus::{IntCounter, IntCounterVec};

use super::{Admission, table::Table};
use crate::{
    learned::MethodKnowledge,
    pipeline::Sampler,
    telemetry::{Requests, SeparatingKeys},
};

/// What is known of a method, and what audits it in observe mode.
pub type Guarded = (Arc<MethodKnowledge>, Option<Arc<Sampler>>);

/// Where a call goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Into the windows of the policy's method with this index.
    Batch(usize),
    /// To the upstream as it came, and observed as the method with this index.
    Observe(usize),
    /// To the upstream as it came.
    Forward,
}

/// The paths that batch or are observed. Calls to any other path are forwarded.
#[derive(Debug, Default)]
pub struct Router {
    pub(super) routes: Routes,
    pub(super) validators: Vec<Validator>,
    pub(super) admission: Option<Admission>,
    pub(super) knowledge: Vec<Guarded>,
    pub(super) calls: Option<IntCounterVec>,
    pub(crate) separating: Option<Arc<SeparatingKeys>>,
    pub(super) requests: Arc<Requests>,
    pub(super) bypass: BypassRules,
    /// Made for the first call, when the dispatcher is complete.
    pub(crate) table: OnceLock<Table>,
}

/// What the operator's bypass does to the routes.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct BypassRules {
    /// The switch; `None` if it has no effect.
    pub is_on: Option<Arc<AtomicBool>>,
    /// The paths that it does not affect.
    pub stay_enforced: Vec<String>,
    /// The paths whose calls keep their write ids, and with them their retries.
    pub with_write_ids: Vec<String>,
}

/// Counts the calls that fail a check which `refuses` them, or one which does not.
#[derive(Clone, Debug)]
pub struct Validator {
    pub(super) refuses: bool,
    pub(super) failures: IntCounter,
}

/// The clone may go into another dispatcher, so it makes its own table.
impl Clone for Router {
    fn clone(&self) -> Self {
        Self {
            routes: self.routes.clone(),
            validators: self.validators.clone(),
            admission: self.admission.clone(),
            knowledge: self.knowledge.clone(),
            calls: self.calls.clone(),
            separating: self.separating.clone(),
            requests: Arc::clone(&self.requests),
            bypass: self.bypass.clone(),
            table: OnceLock::new(),
        }
    }
}

impl Router {
    /// A router for these paths (`/package.Service/Method`), each with the
    /// index of its method.
    pub fn new<'a>(batched: impl IntoIterator<Item = (&'a str, usize)>) -> Self {
        let batched = batched.into_iter();
        Self::default().with(batched.map(|(path, method)| (path, Merge::Batch(method))))
    }

    /// A router for the `routes` of a policy. Calls that fail a check count in `failures`.
    #[doc(hidden)]
    pub fn of(routes: Routes, failures: &IntCounterVec) -> Self {
        let checks = routes
            .iter()
            .filter_map(|(_, spec)| super::inspect::validation(spec));
        let validators = checks.map(|(_, refuses)| Validator {
            refuses,
            failures: failures.with_label_values(&[if refuses { "refused" } else { "forwarded" }]),
        });
        let validators = validators.collect();
        Self {
            routes,
            ..Self::default()
        }
        .validating(validators)
    }

    /// Observes calls to these paths as well, and forwards them.
    #[must_use]
    pub fn observing<'a>(self, observed: impl IntoIterator<Item = &'a str>) -> Self {
        let observed = observed.into_iter().enumerate();
        self.with(observed.map(|(method, path)| (path, Merge::Observe(method))))
    }

    /// Counts the calls that fail a check.
    pub fn validating(self, validators: Vec<Validator>) -> Self {
        Self { validators, ..self }
    }

    /// Has single calls take their permits from `admission`, if there is one.
    pub fn limiting(self, admission: Option<Admission>) -> Self {
        let admission = admission.or(self.admission);
        Self { admission, ..self }
    }

    /// Has calls that skip the windows take their permits from `admission`, if there is one. It is
    /// equivalent to `limiting`.
    pub fn passing(self, admission: Option<Admission>) -> Self {
        self.limiting(admission)
    }

    /// Shows `separating` the metadata of the calls that are batched or observed.
    pub fn watching(self, separating: Arc<SeparatingKeys>) -> Self {
        let separating = Some(separating);
        Self { separating, ..self }
    }

    /// Has methods merge only while this `knowledge` allows it.
    #[doc(hidden)]
    pub fn guarded(self, knowledge: Vec<Guarded>) -> Self {
        Self { knowledge, ..self }
    }

    /// Counts each call in `calls`.
    #[doc(hidden)]
    pub fn counting(self, calls: IntCounterVec) -> Self {
        let calls = Some(calls);
        Self { calls, ..self }
    }

    /// Reports each single call that holds a permit to `requests`.
    #[doc(hidden)]
    pub fn reporting_to(self, requests: Arc<Requests>) -> Self {
        Self { requests, ..self }
    }

    /// Lets an operator take the windows and the limit out of the calls' way.
    #[doc(hidden)]
    pub fn bypassed_by(self, bypass: BypassRules) -> Self {
        Self { bypass, ..self }
    }

    /// Whether HTTP/1 is passed on.
    #[doc(hidden)]
    pub const fn speaks_http1(&self) -> bool {
        self.routes.http1
    }

    fn with<'a>(mut self, routes: impl Iterator<Item = (&'a str, Merge)>) -> Self {
        routes.for_each(|(path, merge)| self.routes.edit(path, |spec| spec.merge = merge));
        self
    }

    /// The route of a path.
    #[must_use]
    pub fn route(&self, path: &str) -> Route {
        match self.routes.get(path).merge {
            Merge::No => Route::Forward,
            Merge::Observe(method) => Route::Observe(method),
            Merge::Batch(method) => Route::Batch(method),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_methods_of_the_policy_batch() {
        let batched = [("/s.S/Create", 3), ("/s.S/Set", 5), ("/s.S/Delete", 4)];
        let router = Router::new(batched).observing(["/s.S/Look"]);
        assert_eq!(router.route("/s.S/Look"), Route::Observe(0));
        for (path, method) in batched {
            assert_eq!(router.route(path), Route::Batch(method));
        }
        assert_eq!(router.route("/s.S/create"), Route::Forward);
        assert_eq!(router.route("/s.S/Create/"), Route::Forward);
    }
}
