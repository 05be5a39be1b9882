//! Edits the text of a policy, and loads the result. `decide` tries settings in this way, and
//! `--write` saves them.

mod call_id;
pub(crate) mod draft;
pub(crate) mod uncovered;
