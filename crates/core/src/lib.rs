//! Merges concurrent calls into batches, and returns each caller's own result.
//!
//! [`Builder`](batch::Builder) turns an async function from many items to many results into a service for
//! single items. Depend on the crate by its path in a checkout:
//!
//! ```toml
//! [dependencies]
//! ferry-layers = { path = "../ferry/crates/core" }
//! tokio = { version = "1", features = ["macros", "rt", "time"] }
//! ```
//!
//! ```
//! use std::io;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() {
//!     let squares = ferry_layers::batch::Builder::new()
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
//! The crate `ferry` re-exports these modules, and their examples use its name.

// Tests of the pure cores may read the clock: they count time from some instant, and any will do.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod batch;
#[doc(hidden)]
pub mod clock;
pub mod limit;
#[doc(hidden)]
pub mod lock;
pub mod wire;

/// Compiles the examples of the README and the manual.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
#[doc = include_str!("../../../docs/library.md")]
struct Manual;
