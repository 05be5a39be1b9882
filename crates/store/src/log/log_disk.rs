//! The log database on disk: how it is opened, and how its content is read, with a
//! clear error where it is damaged.

use std::{
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
};

use rocksdb::{DB, DBRawIterator, DBRecoveryMode, IteratorMode, Options, ReadOptions};

use super::{log_recovery, log_tail::weight};
use crate::{
    disk::{
        Corrupt, Database, RESTORE, codec, database,
        keys::{self, HardState},
    },
    types::{Entry, LogId},
};

/// The size of the log database's write buffers, in bytes. They are large because a
/// log is written once, read rarely and deleted by whole files, and large buffers make
/// few and large files.
pub(crate) const BUFFER_BYTES: usize = 64 << 20;

/// Opens the log database, with write buffers of `buffer_bytes`. Blocks.
pub(crate) fn open(path: &Path, buffer_bytes: usize) -> io::Result<Database> {
    if let Some(warning) = durability_warning(std::env::consts::OS) {
        tracing::warn!("{warning}");
    }
    log_recovery::recover(path)?;
    Database::open(&options(buffer_bytes), path).map_err(database::io_error(path))
}

/// A warning if a sync of the log may leave data in the drive's cache on this `os`.
///
/// RocksDB uses `F_FULLFSYNC` only if it was compiled with `HAVE_FULLFSYNC`. librocksdb-sys does not
/// define that, and a linked library does not report it.
fn durability_warning(os: &str) -> Option<&'static str> {
    (os == "macos").then_some(
        "the Raft log is not durable on macOS: by default RocksDB syncs without F_FULLFSYNC, so a \
         power loss can lose acknowledged writes; use Linux for data that you must keep",
    )
}

/// Options of the log database, with write buffers of `buffer_bytes`.
pub(crate) fn options(buffer_bytes: usize) -> Options {
    let mut options = database::options();
    options.set_write_buffer_size(buffer_bytes);
    options.set_max_total_wal_size(4 * buffer_bytes as u64);
    // What was acknowledged must not be rolled back. Damage in the middle is therefore
    // refused, where RocksDB's default would silently end the log there. Only a record
    // that a crash tore at the very end is dropped, since it was never acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options
}

/// Names the files that hold the end of the log at `path`, and the votes, if none of
/// them is there. RocksDB always keeps at least one. If all are gone it begins
/// another, and says nothing of what was in them. They are called `*.log` like files
/// of log messages, which people tend to leave out when they copy a directory.
pub(crate) fn missing_wal(path: &Path) -> Option<PathBuf> {
    let is_end = |entry: io::Result<fs::DirEntry>| {
        // An error here comes up again, and is reported, when the database is opened.
        entry.map_or(true, |entry| {
            entry.path().extension().is_some_and(|kind| kind == "log")
        })
    };
    let is_there = fs::read_dir(path).map_or(true, |mut files| files.any(is_end));
    (!is_there).then(|| path.join("*.log"))
}

/// The error that says what is damaged, where, and what to do about it.
fn corrupt(path: &Path, what: &str, fault: &Corrupt) -> io::Error {
    database::invalid_data(format!(
        "log database {}: {what} {}",
        path.display(),
        fault.verdict()
    ))
}

/// Reads what a group remembers besides its entries; `None` if it was never stored.
pub(crate) fn read_hard_state<T>(
    db: &DB,
    group: u32,
    hard_state: HardState,
    read: impl FnOnce(&[u8], &[u8]) -> Result<T, Corrupt>,
) -> io::Result<Option<T>> {
    let key = keys::hard_state(group, hard_state);
    let value = db.get_pinned(key);
    let value = value.map_err(database::io_error(db.path()))?;
    value
        .map(|value| {
            read(&key, &value).map_err(|fault| {
                let what = format!("the {hard_state:?} of group {group}").to_lowercase();
                corrupt(db.path(), &what, &fault)
            })
        })
        .transpose()
}

/// The log id of the first or the last entry of a group's log.
pub(crate) fn edge_log_id(
    db: &DB,
    group: u32,
    from: IteratorMode<'_>,
) -> io::Result<Option<LogId>> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(keys::entry(group, 0)..keys::entry(group + 1, 0));
    let found = db.iterator_opt(from, options).next().transpose();
    let Some((key, value)) = found.map_err(database::io_error(db.path()))? else {
        return Ok(None);
    };
    parse_entry(db, &key, value.into_vec()).map(|entry| Some(entry.log_id))
}

/// A range of a group's entries as they were at one moment.
///
/// It is an iterator and not a RocksDB snapshot: a purge deletes whole files, whatever snapshots
/// there are, but an iterator keeps its files.
pub(crate) struct StoredEntries<'a> {
    db: &'a DB,
    records: DBRawIterator<'a>,
    group: u32,
    range: Range<u64>,
}

impl<'a> StoredEntries<'a> {
    /// Fixes the moment. Reads no entry yet.
    pub(crate) fn now(db: &'a DB, group: u32, range: Range<u64>) -> Self {
        let mut options = ReadOptions::default();
        options.set_iterate_range(keys::entry(group, range.start)..keys::entry(group, range.end));
        Self {
            db,
            records: db.raw_iterator_opt(options),
            group,
            range,
        }
    }

    /// Reads entries from the front, of at most `max_bytes` together; at least one.
    pub(crate) fn read(mut self, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let (mut entries, mut bytes, mut expected) = (Vec::new(), 0, self.range.start);
        self.records.seek_to_first();
        while let Some((key, value)) = self.records.item() {
            let entry = parse_entry(self.db, key, value.to_vec())?;
            if entry.log_id.index != expected {
                break;
            }
            expected += 1;
            bytes += weight(&entry);
            if bytes > max_bytes && !entries.is_empty() {
                return Ok(entries);
            }
            entries.push(entry);
            self.records.next();
        }
        let (path, group) = (self.db.path(), self.group);
        self.records.status().map_err(database::io_error(path))?;
        if expected == self.range.end {
            return Ok(entries);
        }
        Err(database::invalid_data(format!(
            "log database {}: the entry of group {group} at index {expected} is missing; {RESTORE}",
            path.display()
        )))
    }
}

fn parse_entry(db: &DB, key: &[u8], value: Vec<u8>) -> io::Result<Entry> {
    let (group, index) = keys::parse_entry(key)
        .ok_or_else(|| corrupt(db.path(), &format!("key {key:02x?}"), &Corrupt::Content))?;
    codec::read_entry(key, index, value).map_err(|fault| {
        let what = format!("the entry of group {group} at index {index}");
        corrupt(db.path(), &what, &fault)
    })
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::tests::log_id;

    #[test]
    fn a_read_that_has_begun_keeps_the_files_that_a_purge_deletes() {
        let home = tempfile::tempdir().unwrap();
        let db = DB::open(&options(BUFFER_BYTES), home.path()).unwrap();
        let mut value = Vec::new();
        for index in 0..10 {
            let (log_id, payload) = (log_id(index), EntryPayload::Blank);
            let key = keys::entry(0, index);
            codec::write_entry(&key, &Entry { log_id, payload }, &mut value);
            db.put(key, &value).unwrap();
        }
        // Files of level 0 are never deleted.
        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        let begun = StoredEntries::now(&db, 0, 0..10);
        let purged = db.delete_file_in_range(keys::entry(0, 0), keys::entry(0, 10));
        purged.unwrap();
        assert!(StoredEntries::now(&db, 0, 0..10).read(usize::MAX).is_err());
        assert_eq!(begun.read(usize::MAX).unwrap().len(), 10);
    }

    #[test]
    fn macos_gets_a_durability_warning() {
        assert!(durability_warning("macos").unwrap().contains("not durable"));
        assert_eq!(durability_warning("linux"), None);
    }
}
