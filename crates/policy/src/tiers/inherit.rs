//! Completes a rule that the policy already has for a batch method.
//!
//! At a gateway that rule merges the sidecars' batches, so it has to handle errors and bound its batches as
//! the single method's rule does.

use crate::{
    Method,
    yaml::{Node, Value},
};

/// Adds to the `rule` of the `batch` method what the `item` of the `single` one says.
pub(super) fn inherit(rule: &mut Node, batch: &Method, item: &Node, single: &Method) {
    if let Some(on_error) = item.get("on_error") {
        // Only the sidecar retries.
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
            // Another single method may have lowered it further.
            if !matches!(bound, Value::Whole(set) if *set < lower as i128) {
                *bound = Value::Whole(lower as i128);
            }
        }
    }
}

/// Gives `own` the value of `key` in `other`, or the items of that list which it lacks.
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
