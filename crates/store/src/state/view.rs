//! Reads the records that one group has applied at this node. The services in `meta` answer their
//! reads from a [`View`].
//!
//! A view never goes through Raft, so it may be stale. A scan uses a RocksDB snapshot, and so sees
//! a single moment however long it takes. It holds only one record in memory at a time.

use std::{io, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use rocksdb::{PrefixRange, ReadOptions};

use super::{StateStore, sessions::Sessions};
use crate::disk::{
    database,
    keys::{self, Shard},
};

/// The number of records that a scan reads between two checks that the group is still open and that
/// its state has not been replaced.
const CLOSE_CHECK: u64 = 256;

/// A handle for reading the records that one group has applied at this node.
#[derive(Clone)]
pub struct View(Arc<StateStore>);

impl View {
    pub(crate) const fn new(store: Arc<StateStore>) -> Self {
        Self(store)
    }

    /// Returns a handle for reading the sessions.
    #[must_use]
    pub fn sessions(&self) -> Sessions {
        Sessions(self.clone())
    }

    /// Calls `visit` with each subscription until `visit` breaks. All subscriptions are read as of
    /// one moment. Returns the number visited. Blocks, so call it from a thread that may block.
    ///
    /// # Errors
    /// If the database cannot be read, or if meanwhile the group is shut down or
    /// its state is replaced by a snapshot.
    pub fn subscriptions(
        &self,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        self.each(&[keys::SUBSCRIPTIONS], |_, subscribe| visit(subscribe))
    }

    /// Calls `visit` with each shard of one consumer group, and the group's offset in that shard.
    /// Otherwise behaves like [`View::subscriptions`].
    ///
    /// # Errors
    /// As [`View::subscriptions`], or if a record is damaged.
    pub fn offsets(
        &self,
        tenant: &[u8],
        group: &[u8],
        mut visit: impl FnMut(Shard<'_>, u64) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        let mut prefix = Vec::new();
        keys::offsets_of(&mut prefix, tenant, group);
        let mut damaged = None;
        let shown = self.each(&prefix, |key, value| {
            match keys::parse_offset(key).zip(parse_offset(value)) {
                Some((shard, offset)) => visit(shard, offset),
                None => {
                    damaged = Some(self.0.damaged(key));
                    ControlFlow::Break(())
                }
            }
        })?;
        damaged.map_or(Ok(shown), Err)
    }

    /// Returns the value of `key` in the key-value table, if there is one. May block on the disk.
    ///
    /// # Errors
    /// If the database cannot be read, or the group was shut down.
    pub fn value(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut stored = Vec::with_capacity(1 + key.len());
        keys::value(&mut stored, key);
        self.read(&stored)
    }

    /// Calls `visit` with each key that begins with `prefix` and with its value, in key order.
    /// Otherwise behaves like [`View::subscriptions`].
    ///
    /// # Errors
    /// As [`View::subscriptions`].
    pub fn values(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        let mut stored = Vec::with_capacity(1 + prefix.len());
        keys::value(&mut stored, prefix);
        self.each(&stored, |key, value| visit(&key[1..], value))
    }

    /// Returns the record under `key`, a full database key that includes the table's byte.
    pub(super) fn read(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let db = self.0.database.get()?;
        let value = db.get(key).map_err(database::io_error(db.path()))?;
        Ok(value.map(Bytes::from))
    }

    /// Calls `visit` with each record whose full database key begins with `prefix`, until `visit`
    /// breaks. Returns the number visited.
    pub(crate) fn each(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> io::Result<u64> {
        let db = self.0.database.get()?;
        let moment = db.snapshot();
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(prefix));
        options.fill_cache(false);
        let mut records = moment.raw_iterator_opt(options);
        records.seek_to_first();
        let mut shown = 0;
        while let Some((key, value)) = records.item() {
            if shown % CLOSE_CHECK == 0 && self.0.database.is_closed() {
                return Err(io::Error::other("the Raft group is shutting down"));
            }
            if shown % CLOSE_CHECK == 0 && db.is_replaced() {
                return Err(io::Error::other(
                    "a snapshot from the leader replaced the state during the read; try again",
                ));
            }
            shown += 1;
            if visit(key, value).is_break() {
                return Ok(shown);
            }
            records.next();
        }
        let read = records.status();
        read.map_err(database::io_error(db.path()))?;
        Ok(shown)
    }
}

/// Encodes an offset for storage.
pub(super) const fn stored_offset(offset: u64) -> [u8; 8] {
    offset.to_be_bytes()
}

/// Decodes the result of [`stored_offset`]. Returns `None` if the length is wrong.
pub(super) fn parse_offset(stored: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(stored.try_into().ok()?))
}
