//! The read side: what one group has applied at this node.
//!
//! A view never goes through Raft. A read of more than one record uses a RocksDB
//! snapshot, so it shows a single moment however long it takes, and holds one
//! record at a time in memory however many there are.

use std::{io, ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use rocksdb::{PrefixRange, ReadOptions};

use super::{StateStore, sessions::Sessions};
use crate::disk::{
    database,
    keys::{self, Shard},
};

/// How many records are read between two checks that the group is open and its
/// state current.
const CLOSE_CHECK: u64 = 256;

/// What one group has applied at this node.
#[derive(Clone)]
pub struct View(Arc<StateStore>);

impl View {
    pub(crate) const fn new(store: Arc<StateStore>) -> Self {
        Self(store)
    }

    /// The applied sessions.
    #[must_use]
    pub fn sessions(&self) -> Sessions {
        Sessions(self.clone())
    }

    /// Calls `visit` with every subscription, as of one moment, until it breaks.
    /// Returns how many were visited. Blocks: call it from a thread that may.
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

    /// Calls `visit` with every shard of one consumer group and the group's
    /// offset in it, as [`View::subscriptions`] does.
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

    /// The value of one key. May block on the disk.
    ///
    /// # Errors
    /// If the database cannot be read, or the group was shut down.
    pub fn value(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut stored = Vec::with_capacity(1 + key.len());
        keys::value(&mut stored, key);
        self.read(&stored)
    }

    /// Calls `visit` with every key that begins with `prefix` and its value, in
    /// the order of the keys, as [`View::subscriptions`] does.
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

    /// The record under `key`.
    pub(super) fn read(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let db = self.0.database.get()?;
        let value = db.get(key).map_err(database::io_error(db.path()))?;
        Ok(value.map(Bytes::from))
    }

    /// Calls `visit` with every record whose key begins with `prefix`.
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

/// The stored form of an offset.
pub(super) const fn stored_offset(offset: u64) -> [u8; 8] {
    offset.to_be_bytes()
}

/// Reads back what [`stored_offset`] made.
pub(super) fn parse_offset(stored: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(stored.try_into().ok()?))
}
