//! How the nodes of a cluster reach each other.
//!
//! ```text
//! leader                                          follower
//! openraft core ─► raft_network ─► wire ── gRPC ──► server ─► wire ─► openraft core
//! Group::propose ─► leader_route ───────── gRPC ──► server ─► Group::propose
//! ```
//! A node has three connections to each peer, so that nothing waits behind the
//! bytes of something larger: one for votes, heartbeats and short questions;
//! one for the streams of appends, and for writes on their way to the leader;
//! one for snapshots. Each is made when it is first needed, and again when it
//! is lost.

mod connect_backoff;
mod dial;
mod greeting;
mod lag_limit;
mod lost_entries;
mod peer_identity;
mod peers;
pub(crate) mod protocol;
mod raft_network;
mod revocable;
mod snapshot_sender;
mod tls;
mod transport_error;
pub(crate) mod wire;

pub use greeting::WHICH_PEER_ADDRESS;
pub(crate) use greeting::{fences_of, greet, join};
pub(crate) use lag_limit::LagLimit;
pub(crate) use peer_identity::{AllowedPeers, PeerIdentity};
pub(crate) use peers::{CONNECTION_WINDOW, MESSAGE_MAX, Traffic, WINDOW};
pub use peers::{Peers, never_sent};
pub(crate) use protocol::Agreement;
pub(crate) use raft_network::NetworkFactory;
pub(crate) use tls::secured;
pub use transport_error::transport_error;
