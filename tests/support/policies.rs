//! Builds the text of tests' policies. They have the newest version, as users' new policies do,
//! unless a test asks for another.

/// The version that `ferry init` writes.
pub(crate) const NEWEST: u8 = 2;

/// Every version that ferry reads.
pub(crate) const VERSIONS: [u8; 2] = [1, NEWEST];

/// Returns a policy of the newest version. `keys` is the YAML of everything but `version`.
pub(crate) fn newest(keys: &str) -> String {
    of_version(NEWEST, keys)
}

/// Returns a policy of the given version, for tests that compare versions or cover an older one.
pub(crate) fn of_version(version: u8, keys: &str) -> String {
    format!("version: {version}\n{keys}")
}
