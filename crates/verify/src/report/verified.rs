//! What a run of `ferry verify` has come to, for all methods.

use super::{findings::Findings, timing::Timing};
use crate::{decide::reason::Reason, edit::draft::Draft};

pub(crate) struct Verified<'a> {
    pub(crate) findings: Vec<Findings>,
    pub(crate) limited: Vec<Timing>,
    /// The policy as it should be.
    pub(crate) draft: Draft<'a>,
    /// The methods whose mode `--write` could not set.
    pub(crate) unwritten: Vec<(String, Reason)>,
}
