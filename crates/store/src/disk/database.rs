//! A RocksDB database that can be closed or replaced while handles to it still exist. The log and
//! each group's state use one. This file also has the helpers for writing files durably.
//!
//! RocksDB locks its directory until the last reference is dropped, and many tasks need the
//! database: the Raft core, readers, and streams to slow clients. So they borrow it from a
//! [`Database`], for one operation at a time. Closing refuses new operations, and waits for those
//! in progress. Replacing does not wait, since a slow reader must not block a group: the old
//! database is deleted when its last user drops it.

use std::{
    fs, io,
    ops::{Deref, Range},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, DBCompressionType, Options};
use tokio::time::Instant;

/// How long [`Database::close`] waits for operations in progress.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_POLL: Duration = Duration::from_millis(1);

/// A shared handle to a RocksDB database, which may have been closed.
pub(crate) struct Database {
    open: ArcSwapOption<OpenDatabase>,
}

/// An open database. It is closed when its last user drops it.
pub(crate) struct OpenDatabase {
    /// `None` only while it is being dropped.
    db: Option<DB>,
    /// Whether another database has replaced this one. If so, dropping it also removes its
    /// directory.
    is_replaced: AtomicBool,
    /// The number of calls of [`Database::compact`] in progress.
    compactions: AtomicUsize,
}

impl OpenDatabase {
    fn new(db: DB) -> Arc<Self> {
        Arc::new(Self {
            db: Some(db),
            is_replaced: AtomicBool::new(false),
            compactions: AtomicUsize::new(0),
        })
    }

    /// Cancels any manual compactions in progress, which could otherwise run for minutes. If there
    /// are any, this stops all background work, so no later flush succeeds.
    fn cancel_compactions(&self) {
        if self.compactions.load(Ordering::SeqCst) > 0 {
            self.cancel_all_background_work(false);
        }
    }

    /// Returns whether another database has replaced this one. Long operations check this and stop.
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Acquire)
    }
}

impl Deref for OpenDatabase {
    type Target = DB;

    fn deref(&self) -> &DB {
        self.db.as_ref().expect("only a drop takes it")
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let path = self.path().to_owned();
        drop(self.db.take());
        if self.is_replaced() {
            // A failure only wastes space. The database that replaced this one is not affected.
            if let Err(error) = fs::remove_dir_all(&path) {
                let path = path.display();
                tracing::warn!(%error, "{path} cannot be removed; it stays until the next start");
            }
        }
    }
}

impl Database {
    pub(crate) fn open(options: &Options, path: &Path) -> Result<Self, rocksdb::Error> {
        Ok(Self::from(DB::open(options, path)?))
    }

    /// Borrows the database for one operation. Fails if it is closed.
    pub(crate) fn get(&self) -> io::Result<Arc<OpenDatabase>> {
        let closed = || io::Error::other("the database is closed: the Raft group was shut down");
        self.open.load_full().ok_or_else(closed)
    }

    /// Returns whether [`Database::close`] has begun. Long operations check this and stop.
    pub(crate) fn is_closed(&self) -> bool {
        self.open.load().is_none()
    }

    /// Replaces the database. The old one's directory is removed when its last user drops it.
    pub(crate) fn replace(&self, with: DB) {
        if let Some(old) = self.open.swap(Some(OpenDatabase::new(with))) {
            old.is_replaced.store(true, Ordering::Release);
            old.cancel_compactions();
        }
    }

    /// Flushes the memtables and compacts the files that hold `keys` (all files for `None`), which
    /// drops deleted data. Blocks until that is done or the database is closed. Writes continue
    /// meanwhile.
    pub(crate) fn compact(&self, keys: Option<Range<&[u8]>>) -> io::Result<()> {
        let db = self.get()?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let (start, end) = keys.map(|keys| (keys.start, keys.end)).unzip();
        db.compactions.fetch_add(1, Ordering::SeqCst);
        if !self.is_closed() {
            db.compact_range_opt(start, end, &options);
        }
        db.compactions.fetch_sub(1, Ordering::SeqCst);
        Ok(())
    }

    /// Closes the database. Blocks until the operations in progress have ended, and fails if that
    /// takes longer than [`CLOSE_TIMEOUT`].
    pub(crate) fn close(&self) -> io::Result<()> {
        let open = self.open.swap(None);
        open.inspect(|db| db.cancel_compactions())
            .map_or(Ok(()), release)
    }
}

impl From<DB> for Database {
    fn from(db: DB) -> Self {
        Self {
            open: ArcSwapOption::new(Some(OpenDatabase::new(db))),
        }
    }
}

/// Waits until `db` has no other users, and drops it. Fails after [`CLOSE_TIMEOUT`].
#[expect(
    clippy::disallowed_methods,
    reason = "closing runs on a thread that may block, and an Arc cannot tell when it is let go"
)]
fn release(mut db: Arc<OpenDatabase>) -> io::Result<()> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    loop {
        match Arc::try_unwrap(db) {
            Ok(last) => {
                drop(last);
                return Ok(());
            }
            Err(shared) if Instant::now() < deadline => {
                db = shared;
                thread::sleep(CLOSE_POLL);
            }
            Err(shared) => {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!(
                        "the database {} is still in use after {CLOSE_TIMEOUT:?}: end the calls \
                         that read it",
                        shared.path().display()
                    ),
                ));
            }
        }
    }
}

/// The most files that a database keeps open. By default RocksDB keeps all of them open, so a large
/// state would exceed the process's limit on file descriptors (`stack/open_files.rs`).
const OPEN_FILES: i32 = 100;

/// Returns the options that the log and the state databases have in common.
pub(crate) fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    // The build includes no compression library. It would gain little, since most session records
    // are small and dense.
    options.set_compression_type(DBCompressionType::None);
    options.set_max_background_jobs(2);
    options.set_max_open_files(OPEN_FILES);
    // Write a file back to disk as it grows. If it were synced only when complete, the log syncs
    // that callers wait for would queue behind tens of megabytes.
    options.set_bytes_per_sync(1 << 20);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options
}

/// Returns a function that converts a RocksDB error, and adds the database's `path` to it.
pub(crate) fn io_error(path: &Path) -> impl Fn(rocksdb::Error) -> io::Error {
    move |error| io::Error::other(format!("database {}: {error}", path.display()))
}

/// Returns the error for stored data that is damaged or missing.
pub(crate) fn invalid_data(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// Replaces the file at `path` atomically and durably, even if the power fails.
pub(crate) fn write_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    std::fs::write(&temporary, content)?;
    std::fs::File::open(&temporary)?.sync_all()?;
    move_into_place(&temporary, path)
}

/// Renames a synced file or directory to `path`, and makes the rename durable.
pub(crate) fn move_into_place(temporary: &Path, path: &Path) -> io::Result<()> {
    std::fs::rename(temporary, path)?;
    sync_directory(path.parent().unwrap_or_else(|| Path::new(".")))
}

/// Parses the number between `prefix` and `suffix` in a file's `name`. Returns `None` unless ferry
/// would write exactly that name: `007` and `+7` are not accepted.
pub(crate) fn number_in(name: &str, prefix: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
    let number: u64 = digits.parse().ok()?;
    (number.to_string() == digits).then_some(number)
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

/// A file that is locked until this is dropped.
///
/// Dropping unlocks the file explicitly, since closing it may not be enough: a child process that
/// is just being spawned shares the descriptor, and so the lock, until it calls `exec`.
#[derive(Debug)]
pub(crate) struct LockedFile(fs::File);

impl LockedFile {
    pub(crate) fn new(file: fs::File) -> Result<Self, fs::TryLockError> {
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, the lock is released when all processes have closed the file.
        self.0.unlock().ok();
    }
}

/// Returns the name under which a file is written before it is renamed to `path`.
pub(crate) fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_database_can_be_opened_again_at_once() {
        let home = tempfile::tempdir().unwrap();
        let database = Database::open(&options(), home.path()).unwrap();
        database.get().unwrap().put(b"k", b"v").unwrap();
        assert!(
            Database::open(&options(), home.path()).is_err(),
            "it is held"
        );
        database.close().unwrap();
        assert!(database.is_closed());
        assert!(database.get().is_err());
        let again = Database::open(&options(), home.path()).unwrap();
        assert_eq!(
            again.get().unwrap().get(b"k").unwrap().as_deref(),
            Some(&b"v"[..])
        );
    }

    #[test]
    fn closing_waits_for_the_operation_under_way() {
        let home = tempfile::tempdir().unwrap();
        let database = Database::open(&options(), home.path()).unwrap();
        let held = database.get().unwrap();
        thread::scope(|scope| {
            let closing = scope.spawn(|| database.close());
            while !database.is_closed() {
                thread::yield_now();
            }
            held.put(b"k", b"v").unwrap();
            drop(held);
            closing.join().unwrap().unwrap();
        });
        Database::open(&options(), home.path()).unwrap();
    }

    #[test]
    fn a_lock_that_is_given_up_is_free_although_a_process_that_starts_has_the_file_open() {
        let home = tempfile::tempdir().unwrap();
        let lock = || LockedFile::new(fs::File::create(home.path().join("LOCK")).unwrap());
        let locked = lock().unwrap();
        // The clone shares the lock, like a descriptor that a child process has inherited.
        let _inherited = locked.0.try_clone().unwrap();
        assert!(lock().is_err(), "it is held");
        drop(locked);
        assert!(lock().is_ok());
    }

    #[test]
    fn a_file_is_replaced_as_a_whole_and_leaves_no_temporary_one() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("file");
        write_atomically(&path, b"one").unwrap();
        write_atomically(&path, b"two").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"two");
        assert!(!temporary(&path).exists());
    }
}
