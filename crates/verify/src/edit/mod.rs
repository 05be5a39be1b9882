//! Changes the text of a policy, and loads the result.

pub(crate) mod draft;
pub(crate) mod policy_file;
pub(crate) mod uncovered;
