//! Writes the policies of tests, in the version that users get unless a test asks for another.

/// The version that `ferry init` writes.
pub(crate) const NEWEST: u8 = 2;

/// Every version that ferry reads.
pub(crate) const VERSIONS: [u8; 2] = [1, NEWEST];

/// A policy of the newest version. `keys` is the YAML of all its other keys.
pub(crate) fn newest(keys: &str) -> String {
    of_version(NEWEST, keys)
}

/// A policy for a test that compares versions, or is about the behaviour of an older one.
pub(crate) fn of_version(version: u8, keys: &str) -> String {
    format!("version: {version}\n{keys}")
}
