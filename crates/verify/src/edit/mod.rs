//! Changes the text of a policy, and loads the result.

mod call_id;
pub(crate) mod draft;
pub(crate) mod policy_file;
pub(crate) mod uncovered;
