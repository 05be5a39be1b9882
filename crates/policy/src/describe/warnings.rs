//! Collects the warnings about a policy. `ferry check` prints them, and the proxy logs them at
//! startup and after a reload.

use crate::{
    sections::{Mode, Policy, Role, Warning},
    services,
    vocabulary::is_idempotency_key,
};

/// Returns all warnings about `policy`, each with its method or key. Most are about ways in which a
/// caller's answer may differ from that of a direct call.
pub fn typed_warnings(policy: &Policy) -> Vec<Warning> {
    let mut all = rule_warnings(policy);
    all.extend(dropped_idempotency_keys(policy));
    all.extend(super::stops::notices(policy));
    all
}

/// Returns each of the [`typed_warnings`] as one line.
pub fn warnings(policy: &Policy) -> Vec<String> {
    let all = typed_warnings(policy);
    all.iter().map(Warning::to_string).collect()
}

/// Returns the warnings about how the rules handle their calls and replies.
pub(crate) fn rule_warnings(policy: &Policy) -> Vec<Warning> {
    let methods = policy.methods.iter().filter(|m| m.mode != Mode::Off);
    let all = methods.flat_map(|method| {
        let standing = policy.standings.get(&method.path).into_iter();
        let own = standing.flat_map(|standing| standing.warnings.clone());
        own.map(|warning| warning.of_rule(&method.path))
    });
    let in_vain = policy.limited_without_rule.iter().map(|path| {
        let risk = format!(
            "limited: {}: has while_enforced and no rule under methods, so it never applies",
            &path[1..]
        );
        Warning::new("limited", risk, "remove the entry or that key")
    });
    all.chain(in_vain)
        .chain(services::warnings(policy))
        .collect()
}

/// Returns a warning for each name under `metadata` that makes the idempotency key of a write
/// ineffective, so that a retry could be applied twice.
pub(crate) fn dropped_idempotency_keys(policy: &Policy) -> Vec<Warning> {
    let mut methods = policy.methods.iter();
    let Some(write) = methods.find(|method| method.mode != Mode::Off && !method.plan.shape().read)
    else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    let dropped = "which a batch then drops";
    let shared = "with which a call can then share a batch with its own retry";
    for (list, role, effect) in [
        ("ignore", Role::Ignored, dropped),
        ("call_ids", Role::Id, dropped),
        ("identity", Role::Identity, shared),
    ] {
        for name in policy.metadata.written(role) {
            let finding = if is_idempotency_key(&name) {
                "looks like an idempotency key".to_owned()
            } else if let Some(key) = policy.metadata.idempotency_key_ignored_by(&name) {
                format!("covers the idempotency key {key}")
            } else {
                continue;
            };
            let risk = format!(
                "metadata.{list}: {name} {finding}, {effect}, so a retried write such as {} can be \
                 applied twice",
                &write.path[1..]
            );
            let remedy =
                "remove it from the list, and for a header of your own set metadata.other: alone";
            warnings.push(Warning::new(format!("metadata.{list}"), risk, remedy));
        }
    }
    warnings
}
