//! The questions that only the service's owner can answer, and the answers given in this run.
//!
//! Every question has a [`flag::Flag`]. `report::questions` words the open ones, and
//! `report::terminal` asks them. An answer that is typed there becomes a flag too, with which the
//! verification starts over.

pub(crate) mod flag;
pub(crate) mod presumed_writes;
pub(crate) mod promises;
pub(crate) mod refusal_answers;
