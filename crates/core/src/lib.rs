//! ferry's two `tower` layers, [`batch::BatchLayer`] and [`limit::LimitLayer`], and the code that
//! merges protobuf requests and splits replies as bytes ([`wire`]).
//!
//! [`batch::Builder`] stacks both layers on an async function.
//!
//! The crate `ferry` re-exports these modules, and the examples use its name.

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
