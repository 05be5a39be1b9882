//! Edits the text of a policy, and loads the result. `decide` tries settings in this way, and
//! `--write` saves them.

mod answers;
pub(crate) mod draft;
mod gaps;
pub(crate) mod uncovered;
