//! A snapshot file: what a state database held at one moment.
//!
//! ```text
//! "FERRYSN1"   format
//! …            the position and the records, in the format of `blocks`
//! ```
//! It is written and read one block at a time, whatever the size of the state,
//! and gets its name only when it is complete and synced.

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
/// What is done about a damaged snapshot that another node sent.
const SENT_REMEDY: &str = "its sender checks its own copy, and makes a new one if that is damaged";
/// What is done about a damaged snapshot of this node's own.
const DAMAGED_REMEDY: &str = "a new one is made to replace it";

/// An open snapshot file. It stays readable when another file takes its name.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    /// `None` on a standalone node: see [`flush`].
    file: Option<File>,
    path: PathBuf,
    remedy: &'static str,
    /// The state that it is of, if it was opened to be sent.
    store: Option<Arc<StateStore>>,
}

impl SnapshotFile {
    /// Opens the snapshot at `path`; `None` if there is none.
    pub(crate) fn open(path: &Path) -> io::Result<Option<(SnapshotMeta, Self)>> {
        match Self::begin(path, DAMAGED_REMEDY) {
            Ok(opened) => Ok(Some(opened)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the last snapshot of `store` to be sent; `None` if there is none.
    pub(crate) fn of(store: &Arc<StateStore>) -> io::Result<Option<(SnapshotMeta, Self)>> {
        let opened = Self::open(&store.snapshot_path())?;
        Ok(opened.map(|(meta, mut snapshot)| {
            snapshot.store = Some(Arc::clone(store));
            (meta, snapshot)
        }))
    }

    /// The state that it is of, if it was opened to be sent.
    pub(crate) fn store(&self) -> Option<Arc<StateStore>> {
        self.store.clone()
    }

    /// Opens a snapshot that another node sent and that was written to `path`.
    /// It is read to its end first, since an install that fails stops the group
    /// for good.
    pub(crate) fn open_received(path: &Path) -> io::Result<(SnapshotMeta, Self)> {
        Self::open_verified(path, SENT_REMEDY)
    }

    /// Opens a file after reading it to its end, to see that it is complete.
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

    /// Loads the records into an empty state database, and checks that the file
    /// is complete. Gives up once `is_closing`.
    pub(crate) fn load(&mut self, db: &DB, is_closing: &AtomicBool) -> io::Result<Position> {
        let mut blocks = self.blocks()?;
        let position = blocks.position()?;
        blocks.load(db, is_closing)?;
        blocks.end()?;
        Ok(position)
    }

    /// Copies the file to `path`, replacing what is there.
    pub(crate) fn save_as(&mut self, path: &Path) -> io::Result<()> {
        use io::Seek as _;
        let mut file = self.file()?;
        file.rewind()?;
        // Another snapshot may be being written to the usual temporary file.
        let temporary = database::temporary(&path.with_extension("installed"));
        let mut copy = File::create(&temporary)?;
        io::copy(&mut file, &mut copy)?;
        copy.sync_all()?;
        database::move_into_place(&temporary, path)
    }

    /// Reads from `offset` into `bytes`, independently of other reads of the
    /// file. Returns less than fits only at the end of the file. Blocks.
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

/// Writes what `store` holds now to its snapshot file, replacing the old one.
/// Calls `fixed` as soon as later writes are no longer included. Blocks.
///
/// The state is flushed first: a snapshot allows the log before it to be
/// purged, so its content must no longer depend on that log.
///
/// The snapshot is given up, with an error, as soon as the group is being
/// closed, because the database stays open until it ends. It is also given up
/// when another snapshot is installed meanwhile. Then that one is returned,
/// since openraft treats an error as the end of the group.
pub(crate) fn write(
    store: &StateStore,
    fixed: impl FnOnce(),
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let db = store.database.get()?;
    let moment = db.snapshot();
    // The position must be that of RocksDB's snapshot, not the one in the
    // store's memory.
    let position = Position::read(&db, &moment)?;
    fixed();
    let _only = store.lock_snapshot_writer();
    write_moment(store, &db, &moment, &position)
}

/// The snapshot of a standalone node: flushes the state, so that the log can be purged, and
/// writes no file, which only another node would read. Calls `fixed` as [`write()`] does. Blocks.
pub(crate) fn flush(
    store: &StateStore,
    fixed: impl FnOnce(),
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let position = store.position();
    fixed();
    store.flush()?;
    crash_point::reached(crash_point::SNAPSHOT_FLUSHED);
    // An earlier release wrote one.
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

/// Replaces a snapshot file that cannot be read to its end by a new one, and
/// logs the fault. Returns whether there was anything to repair. Blocks.
///
/// openraft is not told, and need not be: the new file is later, so it covers
/// all that the old one did.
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

/// Writes what the database held at `moment` to the snapshot file, unless the
/// database has been replaced meanwhile. Returns the file that is there
/// afterwards.
fn write_moment(
    store: &StateStore,
    db: &OpenDatabase,
    moment: &Snapshot<'_>,
    position: &Position,
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    let written = write_temporary(store, db, moment, position);
    // A node that installs a snapshot holds this until both database and file
    // are replaced.
    let _own = store.lock_snapshot();
    let path = store.snapshot_path();
    if written.is_err() || db.is_replaced() {
        // If it has filled the disk, the next start could not even open the log.
        fs::remove_file(database::temporary(&path)).ok();
    }
    if !db.is_replaced() {
        database::move_into_place(&written?, &path)?;
    }
    SnapshotFile::open(&path)?
        .ok_or_else(|| io::Error::other("the snapshot disappeared right after it was written"))
}

/// Writes the file under the temporary name that it has until it is complete.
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

/// A file that refuses further writes once its content has become useless.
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

/// A position as openraft's description of a snapshot.
pub(crate) fn meta(position: &Position) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: position.applied,
        last_membership: position.membership.clone(),
    }
}
