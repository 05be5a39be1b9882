//! How much of a state database is deleted, and whether rewriting it is worth the wear.

use std::{io, time::Duration};

use ferry_base::time_of_day::micros_of_day;
use rocksdb::properties::{self, PropName};

use super::StateStore;
use crate::disk::database;

/// Each deletion pays for rewriting this many bytes.
const BYTES_A_DELETION: u64 = 4 << 10;
/// Time pays for the rest, at this rate, since a few deletions may hide large values.
const BYTES_A_SECOND: u64 = 256 << 10;
/// What a group may rewrite in advance.
const INITIAL_BYTES: i64 = 1 << 30;

/// What a state database holds, in its files and memtables.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tables {
    pub(crate) bytes: u64,
    /// Records of any version, and tombstones.
    entries: u64,
    pub(crate) tombstones: u64,
}

impl Tables {
    /// What a compaction would write, if each tombstone deletes one record of average size.
    fn live_bytes(&self) -> u64 {
        let records = self.entries.saturating_sub(self.tombstones);
        let left = u128::from(records.saturating_sub(self.tombstones));
        let bytes = u128::from(self.bytes) * left / u128::from(records.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// Bounds the bytes that compactions for tombstones write. It is negative after one that wrote
/// more than was estimated.
#[derive(Debug)]
pub(crate) struct CompactionBudget(i64);

impl Default for CompactionBudget {
    fn default() -> Self {
        Self(INITIAL_BYTES)
    }
}

impl CompactionBudget {
    pub(crate) const fn earn(&mut self, elapsed: Duration) {
        self.0 = self
            .0
            .saturating_add_unsigned(elapsed.as_secs() * BYTES_A_SECOND);
    }

    /// Whether there are tombstones, and the budget covers dropping them.
    pub(crate) fn allows(&self, tables: &Tables) -> bool {
        tables.tombstones > 0 && self.left_after(tables, tables.live_bytes()) >= 0
    }

    /// Charges a compaction of `tables` that wrote `written` bytes.
    pub(crate) const fn spend(&mut self, tables: &Tables, written: u64) {
        self.0 = self.left_after(tables, written);
    }

    const fn left_after(&self, tables: &Tables, written: u64) -> i64 {
        let paid = tables.tombstones.saturating_mul(BYTES_A_DELETION);
        self.0.saturating_sub_unsigned(written.saturating_sub(paid))
    }
}

impl StateStore {
    /// Counts what the database holds. Blocks.
    pub(crate) fn tables(&self) -> io::Result<Tables> {
        let mut tables = Tables {
            bytes: self.property(properties::CUR_SIZE_ALL_MEM_TABLES)?,
            entries: self.property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)?
                + self.property(properties::NUM_ENTRIES_IMM_MEM_TABLES)?,
            tombstones: self.property(properties::NUM_DELETES_ACTIVE_MEM_TABLE)?
                + self.property(properties::NUM_DELETES_IMM_MEM_TABLES)?,
        };
        let db = self.database.get()?;
        // Unlike `live_files`, this also counts the files that were not read since the start.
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

    /// Whether a read has been holding a RocksDB snapshot for longer than `age`.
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

    const GIB: u64 = 1 << 30;

    const fn tables(bytes: u64, records: u64, tombstones: u64) -> Tables {
        Tables {
            bytes,
            entries: records + tombstones,
            tombstones,
        }
    }

    #[test]
    fn many_deletions_pay_for_any_size() {
        let budget = CompactionBudget(0);
        assert!(budget.allows(&tables(100 * GIB, 500_000_000, 50_000_000)));
        assert!(budget.allows(&tables(100 * GIB, 100_000, 100_000)));
        assert!(!budget.allows(&tables(100 * GIB, 500_000_000, 1_000)));
        assert!(!CompactionBudget::default().allows(&tables(1 << 20, 1_000, 0)));
    }

    #[test]
    fn a_trickle_of_deletions_rewrites_a_bounded_amount() {
        // The second deletes only absent keys, so the estimate is far too low.
        for trickle in [tables(GIB / 2, 1_000_000, 1), tables(GIB / 2, 500, 500)] {
            let (mut budget, mut written) = (CompactionBudget::default(), 0);
            let (day, step) = (86_400, 5);
            for _ in 0..day / step {
                budget.earn(Duration::from_secs(step));
                if budget.allows(&trickle) {
                    budget.spend(&trickle, trickle.bytes);
                    written += trickle.bytes;
                }
            }
            let earned = day * BYTES_A_SECOND;
            assert!((earned..earned + 2 * GIB).contains(&written), "{written}");
        }
    }
}
