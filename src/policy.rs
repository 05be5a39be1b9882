//! Loads the policy of a sidecar. `docs/reference/policy.md` in the repository lists its keys.

use std::path::Path;

#[doc(inline)]
pub use ferry_policy::Faults;

/// A checked policy, from which [`Stack::proxy`](crate::stack::Stack::proxy) starts a sidecar.
#[derive(Clone, Debug)]
pub struct Policy(pub(crate) ferry_policy::Policy);

impl Policy {
    /// Checks the policy in `yaml`.
    ///
    /// `origin` is the policy's path. Faults show that path, and the files that the policy names
    /// are relative to its folder.
    ///
    /// # Errors
    /// Every fault of the file at once.
    pub fn load(yaml: &str, origin: &Path) -> Result<Self, Faults> {
        ferry_policy::Policy::load(yaml, origin).map(Self)
    }
}
