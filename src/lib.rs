//! ferry: merges concurrent gRPC calls into batches, and returns each caller's own reply.
//!
//! [`Builder`](batch::Builder) turns an async function from many items to many results into a service for
//! single items. Depend on the crate by its path in a checkout:
//!
//! ```toml
//! [dependencies]
//! ferry = { path = "../ferry", default-features = false }
//! tokio = { version = "1", features = ["macros", "rt", "time"] }
//! ```
//!
//! ```
//! use std::io;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() {
//!     let squares = ferry::batch::Builder::new()
//!         .size(100)
//!         .build(async |all: Vec<u64>| io::Result::Ok(all.iter().map(|n| n * n).collect()));
//!     // Both items go to the function in one call.
//!     let (a, b) = tokio::join!(squares.submit(3), squares.submit(4));
//!     assert_eq!((a.unwrap(), b.unwrap()), (9, 16));
//! }
//! ```
//!
//! For deadlines, or to bound batches in bytes, use the two [`tower`] layers beneath it:
//!
//! - [`BatchLayer`](batch::BatchLayer) turns a service that takes batches into one that takes single requests.
//! - [`LimitLayer`](limit::LimitLayer) finds how many calls a service can work on, and lets no more be in flight.
//!
//! [`wire`] merges protobuf requests and splits their replies as bytes.
//!
//! # The program
//!
//! The program `ferry` is a sidecar for gRPC services: it batches the calls of the methods that
//! its policy names, and forwards everything else. It can also run Raft groups itself, within the
//! sidecar or as the nodes of a cluster. The README shows how to use it.
//!
//! # Features
//!
//! The layers need none of them.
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

#[doc(hidden)]
pub use ferry_layers::batch::reply;
#[doc(inline)]
pub use ferry_layers::{batch, limit, wire};
#[cfg(feature = "proxy")]
#[doc(inline)]
pub use ferry_policy as policy;

#[cfg(any(feature = "proxy", feature = "store"))]
#[doc(hidden)]
pub use self::paths::*;
