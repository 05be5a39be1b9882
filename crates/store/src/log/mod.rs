//! The Raft log of a node's groups: openraft's storage interface, the cache of recent entries, the
//! writer thread, and the checks after a crash.

pub(crate) mod log_disk;
mod log_recovery;
mod log_store;
mod log_tail;
mod log_writer;

pub(crate) use log_disk::BUFFER_BYTES;
pub(crate) use log_store::{LogDatabase, LogStore};
pub(crate) use log_tail::weight;
