//! The results of a verification, and their presentation: the text and JSON reports, the exit code
//! and the next steps. `verification.rs` assembles the report from these parts.

pub(crate) mod checklist;
pub(crate) mod diagnosis;
pub(crate) mod exit;
pub(crate) mod findings;
pub(crate) mod next_steps;
pub(crate) mod questions;
pub(crate) mod summary;
pub(crate) mod terminal;
pub(crate) mod timing;
pub(crate) mod verified;
