//! One group's state database: its files, how it is opened and replaced, and how much of the log it
//! has applied. `state_machine` writes to it, and reads go through [`View`].
//!
//! The database has no write-ahead log, because the Raft log serves as one. After a crash, it
//! therefore holds only what RocksDB had flushed. The log position is always flushed together with
//! the records that it covers, because both are in one column family and in one write batch.
//! openraft reapplies the rest from the log, which is never purged beyond the flushed position.
//!
//! ```text
//! group-0/CURRENT     names the state directory in use
//! group-0/state-1     the database
//! group-0/snapshot    the last snapshot, if one was made
//! group-0/FENCE       where the log stood when this node was added, if it was
//! group-0/saving-0    a checkpoint, while a backup is made of it
//! ```
//! A snapshot from another node is loaded into a new directory, and then becomes the state through
//! one atomic update of `CURRENT`. A crash thus leaves either the old state or the new one, never a
//! mixture. The file `snapshot` is removed before that update, and written again after it: openraft
//! creates a new snapshot if there is none, but would keep sending an outdated one.

mod apply;
mod checkpoint;
mod dead_bytes;
mod hash;
mod options;
mod pending_changes;
mod sessions;
mod view;
mod write_sessions;

use std::{
    fmt, fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use ferry_layers::internal::lock;
use rocksdb::{DB, Snapshot, WriteBatch, WriteOptions};
use tokio::sync::watch;

use self::{checkpoint::StateCheckpoint, options::options, write_sessions::WriteSessions};
use crate::{
    disk::{Database, RESTORE, Space, codec, crash_point, database, keys},
    types::{LogId, StoredMembership},
};
pub(crate) use apply::{ApplyChunk, ApplyThread};
use dead_bytes::DeadBytes;
pub(crate) use hash::{HashEvent, marker};
pub use sessions::Sessions;
pub use view::View;
#[cfg(test)]
pub(crate) use write_sessions::SESSIONS_MAX;

const CURRENT: &str = "CURRENT";
const SNAPSHOT: &str = "snapshot";
const STATE_PREFIX: &str = "state-";
const CHECKPOINT_PREFIX: &str = "saving-";
/// The temporary names of the files in a group's directory that are written and then renamed.
const TEMPORARY_FILES: [&str; 4] = [
    "CURRENT.new",
    "FENCE.new",
    "snapshot.new",
    "snapshot.installed.new",
];

/// The state database of one group, with the bookkeeping for its snapshots.
pub(crate) struct StateStore {
    pub(super) home: PathBuf,
    pub(crate) database: Arc<Database>,
    position: Mutex<Position>,
    write_sessions: Mutex<WriteSessions>,
    /// Log bytes applied since the last snapshot.
    pub(crate) bytes_since_snapshot: AtomicU64,
    pub(crate) dead_bytes: DeadBytes,
    /// The last log index of each of the two latest snapshots that this node made, the older one
    /// first. An index is 0 until there has been such a snapshot since the group was opened.
    pub(crate) snapshot_ends: watch::Sender<[u64; 2]>,
    /// Whether the group is being closed. Setting this aborts any snapshot that is being written or
    /// installed, so that closing need not wait for it.
    pub(crate) is_closing: AtomicBool,
    /// Whether to make a snapshot the next time openraft asks, however short the log is.
    /// `group/reclaim.rs` sets this to free disk space.
    pub(crate) wants_snapshot: AtomicBool,
    /// The pending requests to hash the state. See the module `hash`.
    markers: Mutex<Vec<hash::Awaited>>,
    /// Held while the file `snapshot` is replaced.
    snapshot: Mutex<()>,
    /// Held while a new snapshot is written from the state. That takes a long time, and only one
    /// may be written at once.
    writing: Mutex<()>,
    checkpoints: AtomicU64,
}

impl fmt::Debug for StateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StateStore").field(&self.home).finish()
    }
}

/// How much of the log a state has applied.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Position {
    /// The last applied log entry.
    pub(crate) applied: Option<LogId>,
    /// The last applied membership.
    pub(crate) membership: StoredMembership,
}

impl StateStore {
    /// Opens the group's state in the directory `home`, or creates an empty one. Blocks the thread.
    pub(crate) fn open(home: &Path) -> io::Result<Self> {
        fs::create_dir_all(home)?;
        let current = match current(home) {
            Ok(number) => number,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                ensure_no_state_directory(home)?;
                database::write_atomically(&home.join(CURRENT), name(1).as_bytes())?;
                1
            }
            Err(error) => return Err(error),
        };
        remove_leftovers(home, current)?;
        let db = open_database(&home.join(name(current)))?;
        let position = Position::read(&db, &db.snapshot())?;
        let state = Self {
            home: home.to_owned(),
            write_sessions: Mutex::new(WriteSessions::read(&db)?),
            database: Arc::new(Database::from(db)),
            position: Mutex::new(position),
            bytes_since_snapshot: AtomicU64::new(0),
            dead_bytes: DeadBytes::default(),
            snapshot_ends: watch::Sender::default(),
            is_closing: AtomicBool::new(false),
            wants_snapshot: AtomicBool::new(false),
            markers: Mutex::default(),
            snapshot: Mutex::new(()),
            writing: Mutex::new(()),
            checkpoints: AtomicU64::new(0),
        };
        // The estimate of dead bytes is not stored, so guess it from the number of tombstones.
        state.dead_bytes.add(state.tables()?.guess_dead_bytes());
        Ok(state)
    }

    pub(crate) fn position(&self) -> Position {
        lock(&self.position).clone()
    }

    pub(crate) fn set_position(&self, position: Position) {
        *lock(&self.position) = position;
    }

    pub(super) fn write_sessions(&self) -> MutexGuard<'_, WriteSessions> {
        lock(&self.write_sessions)
    }

    /// Makes all applied entries durable. Blocks the thread.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let db = self.database.get()?;
        db.flush().map_err(database::io_error(db.path()))
    }

    /// Returns the path of the snapshot file, which may not exist.
    pub(crate) fn snapshot_path(&self) -> PathBuf {
        self.home.join(SNAPSHOT)
    }

    /// Removes the snapshot file durably, if it exists.
    pub(crate) fn remove_snapshot(&self) -> io::Result<()> {
        match fs::remove_file(self.snapshot_path()) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        database::sync_directory(&self.home)
    }

    /// Takes the lock that is needed to replace the snapshot file, or to replace the state together
    /// with that file.
    pub(crate) fn lock_snapshot(&self) -> MutexGuard<'_, ()> {
        lock(&self.snapshot)
    }

    /// Takes the lock that is needed to write a new snapshot from the state.
    pub(crate) fn lock_snapshot_writer(&self) -> MutexGuard<'_, ()> {
        lock(&self.writing)
    }

    /// Returns the error for a record under `key` that does not parse.
    pub(crate) fn damaged(&self, key: &[u8]) -> io::Error {
        database::invalid_data(format!(
            "state of {}: the record under {} is damaged; {RESTORE}",
            self.home.display(),
            key.escape_ascii()
        ))
    }

    /// Returns RocksDB's estimate of the live data on disk, in bytes, or 0 if that is unavailable.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let property = rocksdb::properties::ESTIMATE_LIVE_DATA_SIZE;
        let size = self
            .database
            .get()
            .map(|db| db.property_int_value(property));
        size.ok().and_then(Result::ok).flatten().unwrap_or(0)
    }

    /// Estimates the size of a snapshot, as the raw size of all keys and values in the table files.
    /// The memtables are not included. This can exceed the size on disk, because RocksDB stores the
    /// common prefix of adjacent keys only once, while a snapshot stores each key in full.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        let properties = rocksdb::properties::AGGREGATED_TABLE_PROPERTIES;
        let found = self.database.get().map(|db| db.property_value(properties));
        let found = found.ok().and_then(Result::ok).flatten();
        let size = |property: &str| match property.split_once('=')? {
            ("raw key size" | "raw value size", size) => size.parse::<u64>().ok(),
            _ => None,
        };
        found.unwrap_or_default().split("; ").filter_map(size).sum()
    }

    /// Returns the free space that ferry can use on the state's disk, in bytes.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        Ok(Space::of(&self.home)?.free)
    }

    /// Creates a checkpoint of the current state, in the group's directory. Blocks while the
    /// database flushes.
    pub(super) fn checkpoint(&self) -> io::Result<StateCheckpoint> {
        let number = self.checkpoints.fetch_add(1, Ordering::Relaxed);
        let path = self.home.join(format!("{CHECKPOINT_PREFIX}{number}"));
        let db = self.database.get()?;
        StateCheckpoint::of(&db, path)
    }

    /// Fills an empty state by calling `load`, and stores `position` durably. This is how a backup
    /// is restored. Blocks the thread.
    pub(crate) fn begin(
        &self,
        position: &Position,
        load: impl FnOnce(&DB) -> io::Result<u64>,
    ) -> io::Result<()> {
        let db = self.database.get()?;
        load(&db)?;
        persist_position(&db, position)
    }

    /// Builds a new state by calling `load`, and replaces the current state with it. Removes the
    /// snapshot file, which the caller must write again. After an error, the old state stays in
    /// use. Blocks the thread, but does not wait for readers of the old state.
    pub(crate) fn replace(&self, load: impl FnOnce(&DB) -> io::Result<Position>) -> io::Result<()> {
        let name = name(current(&self.home)? + 1);
        let path = self.home.join(&name);
        let db = open_database(&path)?;
        let position = load(&db)?;
        let write_sessions = WriteSessions::read(&db)?;
        persist_position(&db, &position)?;
        self.remove_snapshot()?;
        crash_point::reached(crash_point::INSTALL_LOADED);
        database::write_atomically(&self.home.join(CURRENT), name.as_bytes())?;
        crash_point::reached(crash_point::INSTALL_MOVED);
        self.database.replace(db);
        *self.write_sessions() = write_sessions;
        self.set_position(position);
        self.bytes_since_snapshot.store(0, Ordering::Relaxed);
        Ok(())
    }
}

impl Position {
    /// Reads the position from `moment`, a RocksDB snapshot of `db`.
    pub(crate) fn read(db: &DB, moment: &Snapshot<'_>) -> io::Result<Self> {
        let corrupt = |what: &str, fault: &codec::Corrupt| {
            let path = db.path().display();
            database::invalid_data(format!("state database {path}: {what} {}", fault.verdict()))
        };
        let stored = |key| moment.get(key).map_err(database::io_error(db.path()));
        let applied = stored(keys::APPLIED)?
            .map(|value| codec::read_log_id(keys::APPLIED, &value))
            .transpose()
            .map_err(|fault| corrupt("its position", &fault))?;
        let membership = stored(keys::MEMBERSHIP)?
            .map(|value| {
                let content = codec::unseal(keys::MEMBERSHIP, &value)?;
                serde_json::from_slice(content).map_err(|_| codec::Corrupt::Content)
            })
            .transpose()
            .map_err(|fault| corrupt("its membership", &fault))?;
        Ok(Self {
            applied,
            membership: membership.unwrap_or_default(),
        })
    }

    /// Adds this position to `batch`, which must hold the changes that lead up to it. The
    /// membership is written only if `new_membership` is set.
    pub(crate) fn write(&self, batch: &mut WriteBatch, new_membership: bool) {
        if let Some(applied) = &self.applied {
            batch.put(keys::APPLIED, codec::log_id(keys::APPLIED, applied));
        }
        if new_membership {
            let mut value = Vec::new();
            codec::seal(keys::MEMBERSHIP, &mut value, |value| {
                codec::write_json(value, &self.membership);
            });
            batch.put(keys::MEMBERSHIP, value);
        }
    }
}

/// Writes a batch to a state database, without a write-ahead log.
pub(crate) fn write(db: &DB, batch: WriteBatch) -> io::Result<()> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    let written = db.write_opt(batch, &options);
    written.map_err(database::io_error(db.path()))
}

/// Returns the number of the state directory that `CURRENT` names.
fn current(home: &Path) -> io::Result<u64> {
    let path = home.join(CURRENT);
    let told = fs::read_to_string(&path)?;
    let number = told.trim_end().strip_prefix(STATE_PREFIX);
    number.and_then(|n| n.parse().ok()).ok_or_else(|| {
        database::invalid_data(format!(
            "{}: it contains {told:?}, but must contain {STATE_PREFIX}<number>; {RESTORE}",
            path.display()
        ))
    })
}

/// Fails if `home` contains a state directory. The caller has found no `CURRENT`, so it cannot know
/// which directory was in use, and must not create a new state beside it.
fn ensure_no_state_directory(home: &Path) -> io::Result<()> {
    for entry in fs::read_dir(home)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(STATE_PREFIX) {
            return Err(database::invalid_data(format!(
                "{}: it is missing, although {name} is there; put it back, or {RESTORE}",
                home.join(CURRENT).display()
            )));
        }
    }
    Ok(())
}

fn name(number: u64) -> String {
    format!("{STATE_PREFIX}{number}")
}

/// Writes `position` to a newly loaded database, and makes the records and the position durable.
fn persist_position(db: &DB, position: &Position) -> io::Result<()> {
    let mut batch = WriteBatch::default();
    position.write(&mut batch, true);
    write(db, batch)?;
    db.flush().map_err(database::io_error(db.path()))
}

/// Opens a checkpoint of a state, read-only.
pub(crate) fn open_checkpoint(path: &Path) -> io::Result<DB> {
    let opened = DB::open_for_read_only(&options(), path, false);
    opened.map_err(database::io_error(path))
}

fn open_database(path: &Path) -> io::Result<DB> {
    DB::open(&options(), path).map_err(database::io_error(path))
}

/// Removes the unused states, checkpoints and temporary files that a crash left behind. Keeps files
/// that only have a similar name, such as an operator's `state-1.bak`.
fn remove_leftovers(home: &Path, current: u64) -> io::Result<()> {
    for entry in fs::read_dir(home)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let number = |prefix, suffix| database::number_in(&name, prefix, suffix);
        let is_unused_state =
            number(STATE_PREFIX, "").is_some_and(|state| state < current || state - current == 1);
        // RocksDB builds a checkpoint under a name that ends in `.tmp`, and then renames it.
        let is_checkpoint =
            number(CHECKPOINT_PREFIX, "").is_some() || number(CHECKPOINT_PREFIX, ".tmp").is_some();
        if (is_unused_state || is_checkpoint) && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            // Ignore `NotFound`: the last reader of a closed group may be removing the same
            // directory.
            match fs::remove_dir_all(entry.path()) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        } else if TEMPORARY_FILES.contains(&&*name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
