//! Scheduling: when a batch leaves, and from which window.

pub(super) mod lateness;
pub(super) mod merging;
pub(super) mod pace;
pub(super) mod scheduler;
pub(super) mod turns;
