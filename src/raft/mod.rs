//! The embedded Raft groups: durable and pipelined, on a single node or replicated in a
//! cluster.
//!
//! ```text
//! propose ─► proposals ─► openraft core ─► log_store ─► log_writer   one sync for all that queued
//!                              │ committed
//!                              └─► state_machine ─► apply ─► state   one write batch, no write-ahead log
//!                                                     └─► answer
//! ```
//! In a cluster, `member` starts a node, `founding` forms the cluster once, `network` carries
//! what its nodes say to each other, and `membership` and `cluster` carry out what an operator
//! asks for. No type of openraft is visible outside this module.

// A write on its way to the core.
mod group;
mod held_writes;
mod proposals;

// The log: as openraft sees it, its end in memory, and the one thread that writes it.
mod codec;
mod log_disk;
mod log_recovery;
mod log_store;
mod log_tail;
mod log_writer;

// The state: as openraft sees it, how log entries change it, and reads of it.
mod apply;
mod pending_changes;
mod read_consistency;
mod sessions;
mod state;
mod state_machine;
mod view;
mod write_sessions;

// The state as a file, for peers and for operators.
pub mod backup;
mod blocks;
mod file_owner;
mod snapshot;

// A node: all its groups, and the directory that they share.
mod directory;
mod groups;
mod header;
mod runtime;
mod settings;

// A cluster: how it begins, how its nodes reach each other, and who belongs to its groups.
mod cluster;
mod founding;
mod member;
mod membership;
mod membership_state;
mod network;
mod transport_error;

// Whether a group has a leader, and whether the members answer it.
mod leader_loss;
mod leader_watch;
mod silent_members;
mod stall;
mod timing;

// What all of these use.
pub mod command;
pub mod crash_point;
mod database;
pub mod keys;
mod metrics;
mod types;

#[cfg(test)]
mod tests;

pub use command::{Applied, Command, Kind};
pub use directory::{DirectoryError, DirectoryFault, Identity};
pub use group::{Group, ProposeError};
pub(crate) use group::{expired, micros_of_day};
pub use groups::{GROUPS_MAX, Groups};
pub use member::{Member, MemberError, MemberSettings};
pub use metrics::{LogMetrics, RaftMetrics};
pub(crate) use network::never_sent;
pub use network::{PeerTls, Peers, ReadError, TlsError};
pub use proposals::Pipeline;
pub use read_consistency::ReadConsistency;
pub use runtime::Runtime;
pub use sessions::Sessions;
pub use settings::{GroupSettings, OpenError};
pub use timing::Timing;
pub(crate) use transport_error::transport_error;
pub use view::View;
