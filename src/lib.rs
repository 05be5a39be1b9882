//! ferry: merges concurrent gRPC calls into batches, and returns each caller's own reply.
//!
//! In a service that is built on Raft, a write costs one proposal, whether it carries one record
//! or a hundred. ferry gathers the single calls of many clients into batches, and keeps only as
//! many batches in flight as the service can use.
//!
//! ```text
//!  legacy client ─┐                                                        ┌─ embedded Raft group   openraft + RocksDB
//!  legacy client ─┼─► accept (route) ──┬─► batch ─► limit ─► upstream ─────┼─ ferry nodes
//!  legacy client ─┘             │      └──────── reply ◄───────┘           └─ any gRPC service with a batch form
//!                               └─► forward (everything else, byte for byte)
//! ```
//!
//! # The program
//!
//! The program `ferry` is a sidecar for gRPC services: it batches the calls of the methods that
//! its policy names, and forwards everything else. It can also run Raft groups itself, within the
//! sidecar or as the nodes of a cluster. The README shows how to use it.
//!
//! # The library
//!
//! The library is two [`tower`] layers:
//!
//! - [`BatchLayer`](batch::BatchLayer) turns a service that takes batches into one that takes
//!   single requests.
//! - [`LimitLayer`](limit::LimitLayer) finds out how many calls a service can work on at a
//!   time, and lets no more be in flight.
//!
//! The documentation of [`batch`] begins with an example that has both in one stack, and
//! [`limit::Single`] shows the limit in front of any other service. The layers need none of this
//! crate's features: with `default-features = false`, only [`batch`], [`limit`], [`reply`] and
//! [`wire`] are compiled, and RocksDB is not.
//!
//! # The modules
//!
//! A call passes through these, from top to bottom:
//!
//! | module | what it does |
//! |---|---|
//! | `accept` | takes connections, and decides for each call whether it is batched or forwarded |
//! | [`wire`] | finds the entries of a message, merges requests and splits replies, all as bytes |
//! | [`batch`] | gathers entries into windows, and seals a window when its batch may leave |
//! | [`limit`] | decides when a batch may leave |
//! | `upstream` | sends a batch to a remote service, or to a Raft group in this process |
//! | [`reply`] | gives each caller exactly one answer |
//! | `forward` | passes on the calls that are not batched |
//!
//! `policy` holds the rules that say what is batched, `raft` and `meta` are the groups and the
//! services of a node, and `stack` puts everything together. `ARCHITECTURE.md` in the repository
//! follows a call in more detail.

// Tests of the pure cores may read the clock: they count time from some instant, and any will do.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

// The path of a call.
#[cfg(feature = "full")]
pub mod accept;
pub mod batch;
pub mod limit;
#[cfg(feature = "full")]
pub mod upstream;

// Its answer, and the calls that pass through unbatched.
#[cfg(feature = "full")]
pub mod forward;
pub mod reply;

// What a node has behind that: its Raft groups, and the services built on them.
#[cfg(feature = "full")]
pub mod meta;
#[cfg(feature = "full")]
pub mod raft;

// What these build on: time, locks, the bytes of messages and of sockets.
mod clock;
mod lock;
#[cfg(feature = "full")]
pub mod transport;
pub mod wire;

// What all of them share: health, rules, and what ferry shows of itself.
#[cfg(feature = "full")]
pub mod health;
#[cfg(feature = "full")]
pub mod policy;
#[cfg(feature = "full")]
pub mod telemetry;

// What assembles them, and what an operator uses: command line and admin address.
#[cfg(feature = "full")]
mod admin;
#[cfg(feature = "full")]
pub mod cli;
#[cfg(feature = "full")]
pub mod stack;

/// The code that `build.rs` generates from `proto/`.
#[cfg(feature = "full")]
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod proto {
    /// RobustMQ's sessions and subscriptions, which ferry's own nodes serve too.
    pub mod mqtt {
        tonic::include_proto!("meta.service.mqtt");
    }
    /// RobustMQ's consumer offsets, keys and values, which ferry's own nodes serve too.
    pub mod meta {
        tonic::include_proto!("meta.service.common");
    }
    /// The protocol between the members of a cluster.
    pub mod raft {
        tonic::include_proto!("ferry.raft.v1");
    }
    /// The operator's interface to a cluster.
    pub mod cluster {
        tonic::include_proto!("ferry.cluster.v1");
    }
    /// The compiled descriptors of the services that ferry serves.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    /// The compiled descriptors of the etcd calls that a policy may batch.
    pub const ETCD: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
    /// The compiled descriptors that the other shipped policies use.
    pub(crate) const SHIPPED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shipped.bin"));
}
