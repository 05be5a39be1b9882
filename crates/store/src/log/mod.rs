//! The Raft log: as openraft sees it, its end in memory, and the one thread that writes it.

pub(crate) mod log_disk;
mod log_recovery;
mod log_store;
mod log_tail;
mod log_writer;

pub(crate) use log_disk::BUFFER_BYTES;
pub(crate) use log_store::{LogDatabase, LogStore};
pub(crate) use log_tail::weight;
