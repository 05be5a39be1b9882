//! The building blocks of the store's files: RocksDB databases, keys and checksummed values. The
//! log, the state and the snapshots are built on them.

pub(crate) mod codec;
pub mod crash_point;
pub(crate) mod database;
mod file_owner;
pub mod keys;
mod space;

pub(crate) use codec::{Corrupt, OTHER_VERSION, RESTORE};
#[cfg(test)]
pub(crate) use database::temporary;
pub(crate) use database::{Database, LockedFile, OpenDatabase, io_error};
pub(crate) use file_owner::{ChownOnDrop, FileOwner};
pub(crate) use space::{Space, used_bytes};
