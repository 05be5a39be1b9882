//! ferry's Raft store: durable, pipelined Raft groups, on a standalone node or replicated in a
//! cluster. A write takes this path:
//!
//! ```text
//! propose ─► proposals ─► openraft core ─► log_store ─► log_writer   one sync for all that queued
//!                              │ committed
//!                              └─► state_machine ─► apply ─► state   one write batch, no write-ahead log
//!                                                     └─► answer
//! ```
//! In a cluster, `member` starts a node, `founding` forms the cluster once, and `network` carries
//! the calls between nodes. `cluster` and `membership` carry out an operator's commands. No type of
//! openraft is visible outside this crate.
//!
//! This crate is a part of `ferry`, and has no stable interface of its own.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod cluster;
mod disk;
mod group;
mod leadership;
mod log;
pub mod meta;
mod metrics;
mod network;
mod snapshot;
mod state;
mod state_machine;
#[cfg(test)]
mod tests;
mod timing;
mod types;

pub use cluster::{Member, MemberError, MemberSettings};
pub use disk::{crash_point, keys};
pub use group::{
    DirectoryError, DirectoryFault, Group, GroupSettings, Groups, Identity, OpenError,
    ProposeError, ReadConsistency, backup, expired,
};
pub use leadership::ReadError;
pub use metrics::{LogMetrics, RaftMetrics};
pub use network::{Peers, WHICH_PEER_ADDRESS, never_sent, transport_error};
pub use state::{Sessions, View};
