//! The result of a run of `ferry verify` for all methods. `Session::run` returns it, and
//! `verification.rs` saves its policy and builds the report from it.

use super::{findings::Findings, timing::Timing};
use crate::{decide::reason::Reason, edit::draft::Draft};

pub(crate) struct Verified<'a> {
    pub(crate) findings: Vec<Findings>,
    pub(crate) limited: Vec<Timing>,
    /// The policy with the edits of `--write`.
    pub(crate) draft: Draft<'a>,
    /// The methods whose mode `--write` could not set, each with the reason.
    pub(crate) unwritten: Vec<(String, Reason)>,
}
