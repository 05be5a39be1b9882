//! What a verification has found, and how it is shown.

pub(crate) mod checklist;
pub(crate) mod diagnosis;
pub(crate) mod exit;
pub(crate) mod findings;
pub(crate) mod next_steps;
pub(crate) mod summary;
pub(crate) mod timing;
pub(crate) mod verified;
