//! ferry's two `tower` layers, [`batch::BatchLayer`] and [`limit::LimitLayer`], and the code that
//! merges protobuf requests and splits replies as bytes ([`wire`]).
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
