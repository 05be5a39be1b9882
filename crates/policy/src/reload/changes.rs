//! Describes how a reload has changed the policy's rules, for the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::sections::{Mode, Policy};

/// Returns a line for each rule that `new` has added, removed or given another mode, and for each
/// method that it has put under `limited` or taken out.
pub(super) fn describe(old: &Policy, new: &Policy) -> Vec<String> {
    let (before, after) = (rules(old), rules(new));
    let mut lines = Vec::new();
    for (selector, mode) in &after {
        let change = match (before.get(selector), mode) {
            (None, None) => "rule added".to_owned(),
            (None, Some(mode)) => format!("rule added, in mode {}", mode.name()),
            (Some(Some(from)), Some(to)) if from != to => {
                format!("mode changed from {} to {}", from.name(), to.name())
            }
            (Some(_), _) => continue,
        };
        lines.push(format!("{selector}: {change}"));
    }
    for selector in before.keys().filter(|name| !after.contains_key(*name)) {
        lines.push(format!("{selector}: rule removed"));
    }
    let (before, after) = (limited(old), limited(new));
    for selector in after.difference(&before) {
        lines.push(format!("{selector}: now limited"));
    }
    for selector in before.difference(&after) {
        lines.push(format!("{selector}: no longer limited"));
    }
    lines
}

/// Returns the mode of each rule, by selector. It is `None` for a rule that has no plan, because it
/// waits for the upstream's descriptors or does not fit them.
fn rules(policy: &Policy) -> BTreeMap<&str, Option<Mode>> {
    let mut rules = BTreeMap::new();
    let pending = policy.reflection.pending.iter();
    rules.extend(pending.map(|selector| (selector.as_str(), None)));
    rules.extend(policy.stops().map(|(path, _)| (&path[1..], None)));
    let planned = policy.methods.iter();
    rules.extend(planned.map(|method| (&method.path[1..], Some(method.mode))));
    rules
}

fn limited(policy: &Policy) -> BTreeSet<&str> {
    let limited = policy.limited.iter();
    limited.map(|method| &method.path[1..]).collect()
}
