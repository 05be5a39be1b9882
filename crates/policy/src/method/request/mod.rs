//! Resolves the settings of a rule that say how requests become the entries of a batch. The parent
//! module builds the method's plan from the results.

pub(super) mod apart;
pub(super) mod barrier;
pub(super) mod call_id;
pub(super) mod cautions;
pub(super) mod columns;
mod entry;
pub(super) mod form;
pub(super) mod lift;
pub(super) mod retired;
mod share;
pub(super) mod sort;
