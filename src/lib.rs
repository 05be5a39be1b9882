//! ferry: merges concurrent gRPC calls into batches, and returns each caller's own reply.
//!
//! Many calls have a high fixed cost, such as a disk sync, a Raft proposal or a model invocation.
//! ferry gathers the single calls of many clients into batches, and keeps only as many batches in
//! flight as the service can use.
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
//! [`Builder`](batch::Builder) batches the calls to any async function. Beneath it are two
//! [`tower`] layers:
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
//! # Features
//!
//! | feature | what it adds |
//! |---|---|
//! | `proxy` | the sidecar: `policy`, `stack` and the program; needs a C compiler |
//! | `store` | the Raft store, on openraft and RocksDB; needs a C++ compiler and libclang |
//! | `full` | both; the default |
//!
//! `ARCHITECTURE.md` in the repository describes the crates behind this one.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

#[cfg(feature = "proxy")]
mod admin;
#[cfg(feature = "proxy")]
#[doc(hidden)]
pub mod cli;
#[cfg(any(feature = "proxy", feature = "store"))]
mod paths;
#[cfg(feature = "proxy")]
pub mod stack;

#[doc(inline)]
pub use ferry_layers::{batch, batch::reply, limit, wire};
#[cfg(feature = "proxy")]
#[doc(inline)]
pub use ferry_policy as policy;

#[cfg(any(feature = "proxy", feature = "store"))]
#[doc(hidden)]
pub use self::paths::*;
