//! The JSON Schema of a node file, from which its reference page is generated.

use super::schema::of_map;
use crate::{keys::keys_node::TOP, sections::NodeFile};

impl NodeFile {
    /// The keys of a node file, in the form of a policy's schema. Not a stable interface: it is
    /// public only for the test that writes `docs/reference/node.md`.
    #[doc(hidden)]
    #[must_use]
    pub fn schema() -> serde_json::Value {
        of_map(&TOP)
    }
}
