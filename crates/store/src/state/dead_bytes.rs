//! Estimates the *dead bytes* of a state database: the space that deleted records and their
//! tombstones still occupy. `group/reclaim.rs` uses the estimate to decide whether a full
//! compaction is worth its writes.
//!
//! RocksDB's own deletion-triggered compaction counts tombstones, not the bytes that they hide.
//! Since each of our files spans most keys, it would rewrite a large state to free a few small
//! values.

use std::{
    io,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use ferry_base::time_of_day::micros_of_day;
use rocksdb::{
    DB,
    properties::{self, PropName},
};

use super::StateStore;
use crate::disk::database;

/// A state is compacted once 1/4 of its bytes are dead. The compaction then writes at most three
/// bytes for each byte that it frees.
const DEAD_SHARE_DIVISOR: u64 = 4;
/// The fewest dead bytes that are worth a compaction, however small the state is.
const LEAST_BYTES: u64 = 1 << 20;
/// The number of deletions after which the sampling stride grows by one. Each of the first 256
/// deletions since the last check is looked up, then every second of the next 256, and so on.
const LOOKUPS: u64 = 256;
/// The overhead of an entry in a table file, in addition to its key and value.
const ENTRY_BYTES: u64 = 12;

/// An estimate of the dead bytes that have accumulated since the last full compaction.
#[derive(Debug, Default)]
pub(crate) struct DeadBytes {
    bytes: AtomicU64,
    /// The number of deletions since the last call of `check`.
    recent: AtomicU64,
}

impl DeadBytes {
    /// Counts the deletion of `key`, and must be called before `db` applies it. Looking up the
    /// value's size costs about as much as the deletion itself, so a long run of deletions is only
    /// sampled.
    pub(super) fn on_delete(&self, db: &DB, key: &[u8]) {
        let count = self.recent.fetch_add(1, Relaxed);
        let stride = 1 + count / LOOKUPS;
        if !count.is_multiple_of(stride) {
            return;
        }
        let tombstone = key.len() as u64 + ENTRY_BYTES;
        let value = db.get_pinned(key).ok().flatten();
        let hidden = value.map_or(0, |value| tombstone + value.len() as u64);
        self.add(stride * (tombstone + hidden));
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the estimate, and resets the sampling so that the next deletions are all looked up.
    pub(crate) fn check(&self) -> u64 {
        self.recent.store(0, Relaxed);
        self.bytes.load(Relaxed)
    }

    /// Subtracts `bytes`, an earlier result of `check`, after a compaction has freed them.
    pub(crate) fn on_freed(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Relaxed);
    }
}

/// Statistics of a state database, summed over its table files and memtables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tables {
    pub(crate) bytes: u64,
    /// The number of entries, including overwritten versions and tombstones.
    entries: u64,
    pub(crate) tombstones: u64,
}

impl Tables {
    /// Estimates the dead bytes by assuming that each tombstone deletes one record of average size.
    pub(crate) fn guess_dead_bytes(&self) -> u64 {
        let records = self.entries.saturating_sub(self.tombstones).max(1);
        let deleted = u128::from(self.tombstones.min(records));
        let bytes = u128::from(self.bytes) * deleted / u128::from(records);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    pub(crate) fn are_worth_rewriting(&self, dead_bytes: u64) -> bool {
        dead_bytes >= (self.bytes / DEAD_SHARE_DIVISOR).max(LEAST_BYTES)
    }
}

impl StateStore {
    /// Returns the statistics of the database. Blocks the thread.
    pub(crate) fn tables(&self) -> io::Result<Tables> {
        let mut tables = Tables {
            bytes: self.property(properties::CUR_SIZE_ALL_MEM_TABLES)?,
            entries: self.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)?
                + self.property(properties::NUM_ENTRIES_IMM_MEM_TABLES)?,
            tombstones: self.property(properties::NUM_DELETES_ACTIVE_MEM_TABLE)?
                + self.property(properties::NUM_DELETES_IMM_MEM_TABLES)?,
        };
        let db = self.database.get()?;
        // Unlike `live_files`, this property also covers files that have not been read since the
        // database was opened.
        let totals = db.property_value(properties::AGGREGATED_TABLE_PROPERTIES);
        let totals = totals.map_err(database::io_error(db.path()))?;
        for total in totals.unwrap_or_default().split("; ") {
            match total.split_once('=') {
                Some(("# entries", count)) => tables.entries += count.parse().unwrap_or(0),
                Some(("# deletions", count)) => tables.tombstones += count.parse().unwrap_or(0),
                _ => {}
            }
        }
        tables.bytes += self.property(properties::LIVE_SST_FILES_SIZE)?;
        Ok(tables)
    }

    /// Returns whether a read has held a RocksDB snapshot for longer than `age`.
    pub(crate) fn has_reader_older_than(&self, age: Duration) -> io::Result<bool> {
        let since = Duration::from_secs(self.property(properties::OLDEST_SNAPSHOT_TIME)?);
        Ok(!since.is_zero() && since + age < Duration::from_micros(micros_of_day()))
    }

    fn property(&self, name: &PropName) -> io::Result<u64> {
        let db = self.database.get()?;
        let value = db.property_int_value(name);
        Ok(value.map_err(database::io_error(db.path()))?.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE_BYTES: u64 = 1_000;

    /// Fills a state with 10,000 small and 10,000 large values, deletes `small` and `large` of
    /// them, and returns whether a compaction is then worthwhile.
    fn is_worth(small: u32, large: u32) -> bool {
        let home = tempfile::tempdir().unwrap();
        let state = StateStore::open(home.path()).unwrap();
        let db = state.database.get().unwrap();
        let key = |kind: u8, n: u32| [&[kind][..], &n.to_be_bytes()].concat();
        for n in 0..10_000 {
            db.put(key(b'l', n), [7; VALUE_BYTES as usize]).unwrap();
            db.put(key(b's', n), [7]).unwrap();
        }
        db.flush().unwrap();
        let keys = (0..small).map(|n| key(b's', n));
        for key in keys.chain((0..large).map(|n| key(b'l', n))) {
            state.dead_bytes.on_delete(&db, &key);
            db.delete(key).unwrap();
        }
        let tables = state.tables().unwrap();
        tables.are_worth_rewriting(state.dead_bytes.check())
    }

    #[test]
    #[ignore = "slow"]
    fn a_rewrite_depends_on_the_bytes_freed_not_the_tombstones() {
        assert!(!is_worth(10_000, 0));
        assert!(!is_worth(0, 2_000));
        assert!(is_worth(0, 3_500));
    }
}
