//! What the log and `/plan` say about rules that disagree with the upstream's descriptors.

use crate::sections::Policy;

/// A line for each enforced rule that is stopped, or would be after a restart.
pub(crate) fn notices(policy: &Policy) -> Vec<String> {
    let line = |path: &str| Some(format!("{}: {}", &path[1..], notice(policy, path)?));
    policy
        .enforced_rules()
        .filter_map(|(path, _)| line(path))
        .collect()
}

/// Why the rule at `path` is stopped, or would be after a restart. The text omits the rule's name.
pub fn notice(policy: &Policy, path: &str) -> Option<String> {
    let standing = policy.extensions().standings.get(path)?;
    let text = match &standing.stop {
        Some(stop) => format!("merging is stopped: {stop}"),
        None if standing.renames.is_empty() => return None,
        None => format!(
            "the upstream has renamed {}. The rule uses the old names until ferry restarts, and may then stop merging \
             or drop a field. Update it, and see `ferry check`. A part and the caller's reply must use the same names",
            standing.renames.join(", ")
        ),
    };
    Some(policy.redact(&text))
}

/// The errors of the rules that the upstream's descriptors refute, whatever their mode.
pub(crate) fn errors(policy: &Policy) -> Vec<String> {
    let mut lines = Vec::new();
    for (path, stop) in policy.stops() {
        let errors = stop.errors.iter();
        lines.extend(errors.map(|error| policy.redact(&format!("{}: {error}", &path[1..]))));
    }
    lines
}
