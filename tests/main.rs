//! The integration tests, in a folder for each subject. A folder's name is the filter that runs it,
//! as in `make test-all FILTER=store::`. They form one binary, because each further binary would
//! link RocksDB again. Without the feature `store`, as in `make check`, only the sidecar's tests
//! run.

// Tests that watch a real process have only the real clock.
#![allow(clippy::disallowed_methods)]

mod batching;
mod breaker;
mod forwarding;
mod health;
mod leaks;
mod operations;
mod policy;
mod recovery;
mod replies;
mod repository;
mod services;
#[cfg(feature = "store")]
mod store;
mod support;
mod verify;
