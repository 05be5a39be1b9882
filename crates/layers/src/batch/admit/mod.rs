//! Admission control: counts the queued entries, and decides which calls are admitted or shed. Each
//! caller runs the check in its own task, before its request reaches the worker.
//!
//! A *kind* is a group of partitions with common settings and queue bounds. In the proxy, a kind is
//! a method.

pub(super) mod flows;
pub(super) mod late;
pub(super) mod leavers;
pub(super) mod queue;
pub(super) mod reservation;
pub(super) mod shed;
pub(super) mod skip;
pub(super) mod unsent;
pub(super) mod waiter;
