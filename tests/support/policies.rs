//! Builds the text of tests' policies.

/// The version of a policy.
pub(crate) const NEWEST: u8 = 2;

/// Returns a policy. `keys` is the YAML of everything but `version`.
pub(crate) fn newest(keys: &str) -> String {
    format!("version: {NEWEST}\n{keys}")
}
