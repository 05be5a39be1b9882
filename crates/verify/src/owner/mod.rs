//! What only the service's owner knows: the questions, and the answers of this run.

pub(crate) mod presumed_writes;
pub(crate) mod promises;
pub(crate) mod refusal_answers;
pub(crate) mod sequential;
