//! The questions that only the service's owner can answer, and the answers given in this run.
//! `steps::session` asks the questions at a terminal, and `report::next_steps` prints those that
//! remain open.

pub(crate) mod presumed_writes;
pub(crate) mod promises;
pub(crate) mod refusal_answers;
pub(crate) mod sequential;
