//! The JSON Schema of a node file, from which its reference page is generated.

use super::TOP;
use crate::policy::{NodeFile, schema::of_map};

impl NodeFile {
    /// The keys of a node file, in the form of a policy's schema. Not a stable interface: it is
    /// public only for the test that writes `docs/reference/node.md`.
    #[doc(hidden)]
    #[must_use]
    pub fn schema() -> serde_json::Value {
        of_map(&TOP)
    }
}
