//! Writes, verifies and loads a group's snapshot file, which holds the content of its state
//! database at one moment. `state_machine` creates and installs snapshots, and `network` sends
//! them.
//!
//! ```text
//! "FERRYSN1"   format
//! …            the position and the records, in the format of `blocks`
//! ```
//! The file is written and read one block at a time, however large the state is. It is written
//! under a temporary name, and renamed only when it is complete and synced.

pub(crate) mod blocks;

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, ErrorKind, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rocksdb::{DB, Snapshot};

use crate::{
    disk::{OpenDatabase, crash_point, database, keys},
    state::{Position, StateStore},
    types::SnapshotMeta,
};
pub(crate) use blocks::{BLOCK_BYTES, Blocks, FileLabel};

const MAGIC: [u8; 8] = *b"FERRYSN1";
/// The remedy in the error for a damaged snapshot that another node sent.
const SENT_REMEDY: &str = "its sender checks its own copy, and makes a new one if that is damaged";
/// The remedy in the error for a damaged snapshot of this node.
const DAMAGED_REMEDY: &str = "a new one is made to replace it";

/// An open snapshot file. It stays readable after a newer snapshot replaces it on disk.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    /// `None` on a standalone node: see [`flush`].
    file: Option<File>,
    path: PathBuf,
    remedy: &'static str,
    /// The state to which the snapshot belongs, if it was opened for sending. The sender needs it
    /// to repair a damaged file.
    store: Option<Arc<StateStore>>,
}

impl SnapshotFile {
    /// Opens the snapshot at `path`, and reads only its head. Returns `None` if the file does not
    /// exist.
    pub(crate) fn open(path: &Path) -> io::Result<Option<(SnapshotMeta, Self)>> {
        match Self::begin(path, DAMAGED_REMEDY) {
            Ok(opened) => Ok(Some(opened)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the latest snapshot of `store` for sending. Returns `None` if there is none.
    pub(crate) fn of(store: &Arc<StateStore>) -> io::Result<Option<(SnapshotMeta, Self)>> {
        let opened = Self::open(&store.snapshot_path())?;
        Ok(opened.map(|(meta, mut snapshot)| {
            snapshot.store = Some(Arc::clone(store));
            (meta, snapshot)
        }))
    }

    /// Returns the state to which the snapshot belongs, if it was opened for sending.
    pub(crate) fn store(&self) -> Option<Arc<StateStore>> {
        self.store.clone()
    }

    /// Opens a snapshot that was received from another node and written to `path`. Verifies the
    /// whole file first, because a failed installation stops the group permanently.
    pub(crate) fn open_received(path: &Path) -> io::Result<(SnapshotMeta, Self)> {
        Self::open_verified(path, SENT_REMEDY)
    }

    /// Opens a snapshot, and reads all of it to verify that it is complete and its checksums match.
    fn open_verified(path: &Path, remedy: &'static str) -> io::Result<(SnapshotMeta, Self)> {
        let (meta, mut snapshot) = Self::begin(path, remedy)?;
        let mut blocks = snapshot.blocks()?;
        blocks.position()?;
        blocks.records(|_| Ok(()))?;
        blocks.end()?;
        Ok((meta, snapshot))
    }

    fn begin(path: &Path, remedy: &'static str) -> io::Result<(SnapshotMeta, Self)> {
        let mut snapshot = Self {
            file: Some(File::open(path)?),
            path: path.to_owned(),
            remedy,
            store: None,
        };
        let position = snapshot.blocks()?.position()?;
        Ok((meta(&position), snapshot))
    }

    /// Loads the records into the empty state database `db`, checks that the file is complete, and
    /// returns its position. Aborts with an error once `is_closing` is set.
    pub(crate) fn load(&mut self, db: &DB, is_closing: &AtomicBool) -> io::Result<Position> {
        let mut blocks = self.blocks()?;
        let position = blocks.position()?;
        blocks.load(db, is_closing)?;
        blocks.end()?;
        Ok(position)
    }

    /// Copies the file to `path` durably, and atomically replaces any file that is there.
    pub(crate) fn save_as(&mut self, path: &Path) -> io::Result<()> {
        use io::Seek as _;
        let mut file = self.file()?;
        file.rewind()?;
        // Use a separate temporary name: a local snapshot may be in progress under the usual one.
        let temporary = database::temporary(&path.with_extension("installed"));
        let mut copy = File::create(&temporary)?;
        io::copy(&mut file, &mut copy)?;
        copy.sync_all()?;
        database::move_into_place(&temporary, path)
    }

    /// Fills `bytes` from `offset`, without moving the file's cursor, and returns the number of
    /// bytes read. The read is short only at the end of the file. Blocks the thread.
    pub(crate) fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        use std::os::unix::fs::FileExt as _;
        let mut len = 0;
        while len < bytes.len() {
            match self
                .file()?
                .read_at(&mut bytes[len..], offset + len as u64)?
            {
                0 => break,
                more => len += more,
            }
        }
        Ok(len)
    }

    fn file(&self) -> io::Result<&File> {
        let none = || io::Error::other("a standalone node writes no snapshot file");
        self.file.as_ref().ok_or_else(none)
    }

    fn blocks(&mut self) -> io::Result<Blocks<'_, BufReader<&File>>> {
        use io::Seek as _;
        let mut file = self.file()?;
        file.rewind()?;
        let label = FileLabel {
            what: "snapshot",
            path: &self.path,
            remedy: self.remedy,
        };
        let file = BufReader::with_capacity(BLOCK_BYTES, file);
        Blocks::begin(label, file, MAGIC)
    }
}

/// Writes the current content of `store` to its snapshot file, replacing the old one. Calls `fixed`
/// as soon as the content is fixed, so that later writes will not be included. Blocks the thread.
///
/// The state is flushed first. A snapshot allows the log before it to be purged, so recovering the
/// state must no longer need that log.
///
/// If the group is closed meanwhile, this aborts with an error, because it would keep the database
/// open. It also aborts if a snapshot from another node is installed meanwhile. In that case it
/// returns the installed snapshot, since an error would make openraft stop the group.
pub(crate) fn write(
    store: &StateStore,
    fixed: impl FnOnce(),
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let db = store.database.get()?;
    let moment = db.snapshot();
    // Read the position from the RocksDB snapshot. The position in the store's memory may not match
    // that snapshot's records.
    let position = Position::read(&db, &moment)?;
    fixed();
    let _only = store.lock_snapshot_writer();
    write_moment(store, &db, &moment, &position)
}

/// Takes the place of [`write()`] on a standalone node. Flushes the state so that the log can be
/// purged, but writes no file, which only another node would read. Calls `fixed` once the
/// snapshot's position is fixed. Blocks the thread.
pub(crate) fn flush(
    store: &StateStore,
    fixed: impl FnOnce(),
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let position = store.position();
    fixed();
    store.flush()?;
    crash_point::reached(crash_point::SNAPSHOT_FLUSHED);
    // Remove any snapshot file that an earlier release of ferry left behind.
    if store.snapshot_path().exists() {
        store.remove_snapshot()?;
    }
    let unwritten = SnapshotFile {
        file: None,
        path: store.snapshot_path(),
        remedy: DAMAGED_REMEDY,
        store: None,
    };
    Ok((meta(&position), unwritten))
}

/// Verifies the snapshot file of `store`. If that fails, logs the error and writes a new snapshot.
/// Returns whether the file was replaced. Blocks the thread.
///
/// openraft need not be notified: the new snapshot is at least as recent, so it covers all log
/// entries that the old one did.
pub(crate) fn repair(store: &StateStore) -> io::Result<bool> {
    let _only = store.lock_snapshot_writer();
    let fault = match SnapshotFile::open_verified(&store.snapshot_path(), DAMAGED_REMEDY) {
        Ok(_) => return Ok(false),
        Err(fault) if fault.kind() == ErrorKind::NotFound => return Ok(false),
        Err(fault) => fault,
    };
    tracing::error!("{fault}");
    let db = store.database.get()?;
    let moment = db.snapshot();
    let position = Position::read(&db, &moment)?;
    write_moment(store, &db, &moment, &position)?;
    Ok(true)
}

/// Writes the content of `db` at `moment` to the snapshot file, unless an installed snapshot has
/// replaced the database meanwhile. Returns whichever snapshot is in the file afterwards.
fn write_moment(
    store: &StateStore,
    db: &OpenDatabase,
    moment: &Snapshot<'_>,
    position: &Position,
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let written = write_temporary(store, db, moment, position);
    // An installation holds this lock until it has replaced both the database and the snapshot
    // file.
    let _own = store.lock_snapshot();
    let path = store.snapshot_path();
    if written.is_err() || db.is_replaced() {
        // Remove the temporary file. If it has filled the disk, the next start could not even open
        // the log.
        fs::remove_file(database::temporary(&path)).ok();
    }
    if !db.is_replaced() {
        database::move_into_place(&written?, &path)?;
    }
    SnapshotFile::open(&path)?
        .ok_or_else(|| io::Error::other("the snapshot disappeared right after it was written"))
}

/// Flushes `db`, writes the snapshot to a temporary file and syncs it. Returns that file's path.
fn write_temporary(
    store: &StateStore,
    db: &OpenDatabase,
    moment: &Snapshot<'_>,
    position: &Position,
) -> io::Result<PathBuf> {
    db.flush().map_err(database::io_error(db.path()))?;
    crash_point::reached(crash_point::SNAPSHOT_FLUSHED);
    let temporary = database::temporary(&store.snapshot_path());
    let file = File::create(&temporary)?;
    let mut file = BufWriter::with_capacity(BLOCK_BYTES, CancellableFile { file, store, db });
    file.write_all(&MAGIC)?;
    blocks::write_position(&mut file, position)?;
    let count = blocks::write_records(&mut file, db, moment, &[keys::SESSIONS][..]..)?;
    file.flush()?;
    crash_point::reached(crash_point::SNAPSHOT_HALF);
    blocks::write_end(&mut file, count)?;
    file.into_inner()?.file.sync_all()?;
    crash_point::reached(crash_point::SNAPSHOT_WHOLE);
    Ok(temporary)
}

/// A file whose writes fail once the group is closing or the database has been replaced, which
/// aborts the snapshot.
struct CancellableFile<'a> {
    file: File,
    store: &'a StateStore,
    db: &'a OpenDatabase,
}

impl Write for CancellableFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.store.is_closing.load(Ordering::Relaxed) {
            let what = "the group is closing: its snapshot was aborted";
            return Err(io::Error::other(what));
        }
        if self.db.is_replaced() {
            let what = "the state was replaced: the snapshot of the old state was aborted";
            return Err(io::Error::other(what));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Converts `position` into openraft's snapshot metadata.
pub(crate) fn meta(position: &Position) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: position.applied,
        last_membership: position.membership.clone(),
    }
}
