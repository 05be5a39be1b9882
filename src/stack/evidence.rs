//! Keeps what replies have shown of each method across reloads, while the method's rules, its
//! descriptors and the upstream stay the same.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use ferry_base::transport::Endpoint;
use ferry_layers::lock::lock;
use ferry_policy::{MethodState, Mode, Policy, Resolved, Upstream};
use ferry_proxy::{forward::Forward, learned::MethodKnowledge, telemetry::BreakerMetrics};

pub(super) struct Evidence {
    metrics: BreakerMetrics,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    endpoints: Vec<Endpoint>,
    /// By the method's path.
    knowledge: HashMap<String, Arc<MethodKnowledge>>,
}

fn endpoints(policy: &Policy) -> &[Endpoint] {
    match &policy.upstream {
        Upstream::Remote { endpoints, .. } => endpoints,
        Upstream::Embedded { .. } => &[],
    }
}

impl Known {
    /// The knowledge that holds for this `method` of `policy`. An upstream is the same while
    /// any of its endpoints stays.
    fn holding_for(&self, policy: &Policy, method: &MethodState) -> Option<&Arc<MethodKnowledge>> {
        let is_same = endpoints(policy)
            .iter()
            .any(|it| self.endpoints.contains(it));
        let knowledge = self.knowledge.get(&method.path)?;
        // A method that is switched off has nothing to add to it.
        (is_same && (method.mode == Mode::Off || knowledge.holds_for(policy, method)))
            .then_some(knowledge)
    }
}

impl Evidence {
    pub(super) fn new(metrics: BreakerMetrics) -> Self {
        Self {
            metrics,
            known: Mutex::default(),
        }
    }

    /// Forgets what does not hold for this policy. Returns the knowledge that its methods use.
    pub(super) fn keep_for<'a>(
        &self,
        resolved: &'a Resolved<'_>,
        forward: &Forward,
    ) -> Vec<(&'a MethodState, Arc<MethodKnowledge>)> {
        let policy = resolved.policy;
        let sees_replies =
            matches!(forward, Forward::Remote(..)) && !resolved.upstream.always_merges;
        let mut known = lock(&self.known);
        let (mut kept, mut used) = (HashMap::new(), Vec::new());
        for method in &resolved.methods {
            self.metrics.start_at_zero(&method.path);
            let is_audited = method.mode == Mode::Observe && method.plan.rules().audit.is_some();
            let is_used = sees_replies && (is_audited || method.mode == Mode::Enforce);
            let knowledge = match known.holding_for(policy, method) {
                Some(knowledge) => Arc::clone(knowledge),
                None if is_used => Arc::new(MethodKnowledge::new(policy, method, &self.metrics)),
                None => continue,
            };
            if is_used {
                used.push((method, Arc::clone(&knowledge)));
            }
            kept.insert(method.path.clone(), knowledge);
        }
        known.endpoints = endpoints(policy).to_vec();
        known.knowledge = kept;
        used
    }

    pub(super) fn of(&self, path: &str) -> Option<Arc<MethodKnowledge>> {
        lock(&self.known).knowledge.get(path).cloned()
    }

    /// Whether a method is suspended because a reply had a field that the descriptors lack.
    pub(super) fn has_lost_field(&self) -> bool {
        lock(&self.known)
            .knowledge
            .values()
            .any(|method| method.has_lost_field())
    }

    /// Ends all suspensions, and keeps what is proved.
    pub(super) fn resume(&self) {
        lock(&self.known)
            .knowledge
            .values()
            .for_each(|it| it.resume());
    }
}
