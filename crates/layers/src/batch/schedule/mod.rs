//! Scheduling: decides when a batch is sent, and from which window. Start with `scheduler.rs`.
//!
//! A *class* is a group of partitions that share one concurrency limit (`limit/classes.rs`). A window
//! is *due* when it is ready to send a batch, and only needs a permit.

mod discipline;
pub(super) mod lateness;
pub(super) mod latest;
mod lingering;
pub(super) mod merging;
mod paced;
pub(super) mod scheduler;
pub(super) mod throughput;
pub(super) mod turns;
