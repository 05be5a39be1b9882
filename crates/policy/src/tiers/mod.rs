//! Splits the policy of a single ferry into one for a gateway and one for the sidecars before it.
//!
//! Only one tier retries a method, or the attempts would multiply. That is the sidecar, which also
//! covers the way to the gateway. But a batch that carries a write id cannot be merged again, so
//! the gateway retries such methods.

mod batch_method;
mod inherit;

use ferry_layers::limit::Algorithm;

use crate::{
    Descriptors, Faults, Method, Mode, Policy, Source,
    sections::upstream::replace_endpoints,
    yaml::{Node, Value, tree},
};

const AUTHORITY: &str = ":authority";

/// The two policies that do the work of one.
#[derive(Debug)]
pub struct Tiers {
    source: Source,
    gateway: Node,
    sidecar: Node,
    /// What has to change in the sidecars' methods, and why.
    pub changes: Vec<String>,
}

impl Tiers {
    /// Splits `policy`, which was read from `source` and has these `descriptors`.
    ///
    /// # Errors
    /// If the policy was not made of YAML.
    pub fn of(policy: &Policy, source: &Source, descriptors: &Descriptors) -> Result<Self, Faults> {
        let mut root =
            tree::parse(&policy.text).map_err(|fault| Faults::one(source.path(), fault))?;
        // Their anchors have been expanded.
        root.retain(|key| !key.starts_with("x-"));
        let items = root.items("methods").to_vec();
        root.entry("methods").value = Value::List(Vec::new());
        let mut tiers = Self {
            source: source.clone(),
            gateway: root.clone(),
            sidecar: root.clone(),
            changes: Vec::new(),
        };
        if policy.limit.max == 1
            && policy.limit.algorithm == Algorithm::Little
            && policy.methods.iter().any(Method::has_write_ids)
        {
            // That permit protects a serial node. Methods that took turns in both tiers would wait twice.
            tiers.sidecar.entry("upstream").remove(&["limit"]);
        }
        let mut at_gateway = items.clone();
        let inherited: Vec<_> = policy
            .methods
            .iter()
            .zip(&items)
            .map(|(method, item)| {
                tiers.complete_listed(&root, policy, &mut at_gateway, method, item)
            })
            .collect();
        for (i, (method, inherited)) in policy.methods.iter().zip(inherited).enumerate() {
            let batches = inherited
                .and_then(|()| tiers.rule_for_batches(policy, method, &items[i], descriptors));
            let batches = batches.and_then(|rule| tiers.checked(&root, rule));
            tiers.add(method, items[i].clone(), at_gateway[i].clone(), batches);
        }
        Ok(tiers)
    }

    /// Completes the one of the gateway's `rules` that takes the batches of `method`, if there is one.
    fn complete_listed(
        &self,
        root: &Node,
        policy: &Policy,
        rules: &mut [Node],
        method: &Method,
        item: &Node,
    ) -> Result<(), String> {
        let listed = policy
            .methods
            .iter()
            .zip(rules)
            .find(|(batch, _)| batch.path == method.target && batch.path != method.path);
        if let Some((batch, rule)) = listed.filter(|_| method.mode != Mode::Off) {
            let mut completed = rule.clone();
            inherit::inherit(&mut completed, batch, item, method);
            self.checked(root, Some(completed.clone()))?;
            *rule = completed;
        }
        Ok(())
    }

    /// The item that the gateway needs to merge the batches of `method`, if it needs one.
    fn rule_for_batches(
        &self,
        policy: &Policy,
        method: &Method,
        item: &Node,
        descriptors: &Descriptors,
    ) -> Result<Option<Node>, String> {
        let is_listed = policy
            .methods
            .iter()
            .any(|other| other.path == method.target);
        if is_listed || method.mode == Mode::Off {
            return Ok(None);
        }
        let target = &method.target[1..];
        let mut written = self.gateway.items("methods").iter();
        if written.any(|other| other.texts("selector").eq([target])) {
            return Err(format!("it merges {target} for another method"));
        }
        batch_method::rule(method, item, &descriptors.method(target)?).map(Some)
    }

    /// `rule`, if it is valid as the only method of the policy `root`.
    fn checked(&self, root: &Node, rule: Option<Node>) -> Result<Option<Node>, String> {
        if let Some(rule) = &rule {
            let mut trial = root.clone();
            trial.push("methods", rule.clone());
            if let Err(all) = self.source.load(&trial.to_yaml()) {
                return Err(all.faults[0].what.replace("methods[0].", ""));
            }
        }
        Ok(rule)
    }

    /// Adds the items of `method` to both tiers, and the rule for its `batches` to the gateway.
    fn add(
        &mut self,
        method: &Method,
        mut at_sidecar: Node,
        at_gateway: Node,
        batches: Result<Option<Node>, String>,
    ) {
        let selector = &method.path[1..];
        // It describes the service, and a sidecar's upstream is the gateway.
        at_sidecar.remove(&["profile"]);
        let mut at_gateway = vec![at_gateway];
        if method.path == method.target && method.window.max_bytes > method.max_message_bytes {
            // A sidecar's batch is one message here.
            let bytes = Value::Whole(method.window.max_bytes as i128);
            at_gateway[0].entry("max_message_bytes").value = bytes;
        }
        match batches {
            Err(why) => {
                *at_sidecar.entry("mode") = Node::of_text("off");
                self.changes.push(format!(
                    "{selector}: sidecars need mode: off, since the gateway can merge its calls but not its batches: {why}"
                ));
            }
            Ok(rule) if method.has_write_ids() => {
                at_gateway.extend(rule);
                remove_retry(&mut at_sidecar);
                self.changes.push(format!(
                    "{selector}: sidecars must leave on_error.retry to the gateway, which cannot merge batches with write ids"
                ));
            }
            Ok(rule) => {
                at_gateway.extend(rule);
                at_gateway.iter_mut().for_each(remove_retry);
            }
        }
        self.sidecar.push("methods", at_sidecar);
        for item in at_gateway {
            self.gateway.push("methods", item);
        }
    }

    /// The gateway's policy. `endpoint` replaces the upstream.
    ///
    /// # Errors
    /// If that policy is invalid.
    pub fn gateway(&self, endpoint: Option<&str>) -> Result<String, Faults> {
        let mut root = self.gateway.clone();
        if let Some(endpoint) = endpoint {
            replace_endpoints(&mut root, &[endpoint.to_owned()]);
        }
        // Clients name their own sidecar there, which would keep the sidecars' batches apart.
        let metadata = root.entry("metadata");
        let is_named = |list| metadata.texts(list).any(|key| key == AUTHORITY);
        if !is_named("identity") && !is_named("ignore") {
            metadata.push("ignore", Node::of_text(AUTHORITY));
        }
        self.written(&root)
    }

    /// The policy of sidecars that call the gateway at `endpoint`.
    ///
    /// # Errors
    /// If that policy is invalid.
    pub fn sidecar(&self, endpoint: &str) -> Result<String, Faults> {
        let mut root = self.sidecar.clone();
        replace_endpoints(&mut root, &[endpoint.to_owned()]);
        // These are about the service's own endpoints.
        root.entry("upstream")
            .remove(&["tls", "proxy", "leader_hint", "broadcast"]);
        // Many sidecars share the gateway, even if that has the service to itself.
        let upstream = root.entry("upstream");
        if let Some(limit) = upstream.get_mut("limit") {
            limit.remove(&["proxies"]);
            if limit.pairs().is_empty() {
                upstream.remove(&["limit"]);
            }
        }
        self.written(&root)
    }

    fn written(&self, root: &Node) -> Result<String, Faults> {
        let yaml = root.to_yaml();
        self.source.load(&yaml)?;
        Ok(yaml)
    }
}

fn remove_retry(item: &mut Node) {
    if let Some(on_error) = item.get_mut("on_error") {
        on_error.remove(&["retry"]);
        if on_error.pairs().is_empty() {
            item.remove(&["on_error"]);
        }
    }
}
