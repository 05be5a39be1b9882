//! The integration tests, by subject. A folder's name is the filter that runs it, as in
//! `make test-all FILTER=store::`. They are one binary, because each binary links RocksDB again.
//! Without the feature `store`, as in `make check`, only the tests of the sidecar run.

// Tests that watch a real process have only the real clock.
#![allow(clippy::disallowed_methods)]

mod batching;
mod forwarding;
mod operations;
mod policy;
mod repository;
mod services;
#[cfg(feature = "store")]
mod store;
mod support;
