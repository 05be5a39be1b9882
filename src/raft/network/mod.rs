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
mod identity_check;
mod lag_limit;
mod leader_route;
mod leadership_check;
mod lost_entries;
mod peer_identity;
mod peers;
pub(super) mod protocol;
mod raft_network;
mod revocable;
mod server;
mod snapshot_sender;
mod tls;
mod wire;

pub(crate) use identity_check::IdentityCheck;
pub(crate) use lag_limit::LagLimit;
pub use leader_route::ReadError;
pub(crate) use leader_route::{Leader, LeaderRoute, NO_LEADER};
pub(crate) use peer_identity::PeerIdentity;
pub use peers::Peers;
pub(crate) use peers::{CONNECTION_WINDOW, MESSAGE_MAX, Traffic, WINDOW, never_sent};
pub(crate) use raft_network::NetworkFactory;
pub(crate) use server::RaftServer;
pub(crate) use tls::secured;
pub use tls::{PeerTls, TlsError};
