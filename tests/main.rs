//! The integration tests, by subject. A folder's name is the filter that runs it, as in
//! `make test-only FILTER=store::`. They are one binary, because each binary links RocksDB again.

// Tests that watch a real process have only the real clock.
#![allow(clippy::disallowed_methods)]

mod batching;
mod forwarding;
mod operations;
mod policy;
mod repository;
mod services;
mod store;
mod support;
