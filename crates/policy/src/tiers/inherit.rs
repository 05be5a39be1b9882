//! Completes a rule that the policy already has for a batch method. `Tiers` uses this for the
//! gateway's policy.
//!
//! At the gateway, that rule merges the sidecars' batches. It must therefore handle errors and
//! limit the batch size as the single method's rule does.

use crate::{
    Method,
    yaml::{Node, Value},
};

/// Copies the error handling and `apart_by` of the `single` method to the `batch` method, and lowers the latter's
/// window bounds if they are higher. `item` is the YAML of `single`, and `rule` is the YAML of
/// `batch`.
pub(super) fn inherit(rule: &mut Node, batch: &Method, item: &Node, single: &Method) {
    if !item.items("apart_by").is_empty() {
        super::batch_method::add_apart_by(rule, single, item);
    }
    if let Some(on_error) = item.get("on_error") {
        // `Tiers` divides the retries between the tiers.
        for (key, _) in on_error
            .pairs()
            .iter()
            .filter(|(key, _)| key.value != "retry")
        {
            unite(rule.entry("on_error"), on_error, &key.value);
        }
    }
    if let Some(reply) = item
        .get("reply")
        .filter(|reply| reply.get("errors").is_some())
    {
        let own = rule.entry("reply");
        if own.get("errors").is_none() {
            unite(own, reply, "errors");
        }
    }
    let bounds = |method: &Method| {
        [
            method.window.max_entries.get() as usize,
            method.window.max_bytes,
        ]
    };
    for (key, (lower, own)) in ["max_entries", "max_bytes"]
        .into_iter()
        .zip(bounds(single).into_iter().zip(bounds(batch)))
    {
        if lower < own {
            let bound = &mut rule.entry("window").entry(key).value;
            // Keep a lower bound that the rule has already inherited from another single method.
            if !matches!(bound, Value::Whole(set) if *set < lower as i128) {
                *bound = Value::Whole(lower as i128);
            }
        }
    }
}

/// Copies the setting `key` from `other` to `own`. If `own` already has the setting, a list gains
/// the items that it lacks, and any other value stays unchanged.
fn unite(own: &mut Node, other: &Node, key: &str) {
    let Some(value) = other.get(key) else {
        return;
    };
    if own.get(key).is_none() {
        *own.entry(key) = value.clone();
    } else if key == "bisect" || matches!(value.value, Value::List(_)) {
        for item in other.items(key) {
            if own
                .items(key)
                .iter()
                .all(|known| known.to_yaml() != item.to_yaml())
            {
                own.push(key, item.clone());
            }
        }
    }
}
