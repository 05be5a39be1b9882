//! A RocksDB database that can be closed while there are still handles to it.
//!
//! RocksDB holds its directory until the last handle is gone, and handles would
//! be everywhere: in the core, in readers, in streams to slow clients. So all of
//! these borrow the database from here, for one operation at a time. Closing
//! takes it away from them, and waits for the operations under way. Replacing it
//! waits for nobody, since a slow reader must not hold up a group: the last user
//! of the old database removes it.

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

/// How long [`Database::close`] waits for the operations under way.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_POLL: Duration = Duration::from_millis(1);

/// One RocksDB database, or the place where one was.
pub(crate) struct Database {
    open: ArcSwapOption<OpenDatabase>,
}

/// A database in use. Its last user closes it.
pub(crate) struct OpenDatabase {
    /// `None` only while it is being dropped.
    db: Option<DB>,
    /// Whether another database has taken its place. Its directory is then
    /// removed with it.
    is_replaced: AtomicBool,
    /// How many calls of [`Database::compact`] are under way.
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

    /// Ends the compactions under way, which may take minutes. No flush succeeds after that.
    fn cancel_compactions(&self) {
        if self.compactions.load(Ordering::SeqCst) > 0 {
            self.cancel_all_background_work(false);
        }
    }

    /// Whether another database has taken its place. A long operation checks
    /// this, and stops.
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
            // A failure here does no harm to the state that is now in use.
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

    /// The database, for one operation; an error once it is closed.
    pub(crate) fn get(&self) -> io::Result<Arc<OpenDatabase>> {
        let closed = || io::Error::other("the database is closed: the Raft group was shut down");
        self.open.load_full().ok_or_else(closed)
    }

    /// Whether [`Database::close`] has begun. A long operation checks this, and
    /// stops.
    pub(crate) fn is_closed(&self) -> bool {
        self.open.load().is_none()
    }

    /// Puts another database in place of this one, whose directory is removed
    /// when nobody uses it any more.
    pub(crate) fn replace(&self, with: DB) {
        if let Some(old) = self.open.swap(Some(OpenDatabase::new(with))) {
            old.is_replaced.store(true, Ordering::Release);
            old.cancel_compactions();
        }
    }

    /// Flushes the memtables and rewrites the files that hold `keys`, or all files, without what
    /// is deleted. Blocks until that is done or the database is closed; writes go on.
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

    /// Closes the database. Blocks until the operations under way have ended,
    /// and fails if that takes longer than [`CLOSE_TIMEOUT`].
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

/// Drops a database as soon as nobody else uses it.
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

/// How many of its files a database keeps open. Otherwise it would be all of them, and a large
/// state would need more descriptors than the process may have (`stack/open_files.rs`).
const OPEN_FILES: i32 = 100;

/// Options that the log and the state databases have in common.
pub(crate) fn options() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    // The build has no compression library, which would gain little: sessions
    // are mostly small and dense.
    options.set_compression_type(DBCompressionType::None);
    options.set_max_background_jobs(2);
    options.set_max_open_files(OPEN_FILES);
    // A file goes to the disk as it grows. If all of it went at its end, the syncs that callers
    // wait for would stand behind tens of megabytes.
    options.set_bytes_per_sync(1 << 20);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options
}

/// Adds to an error which database it comes from.
pub(crate) fn io_error(path: &Path) -> impl Fn(rocksdb::Error) -> io::Error {
    move |error| io::Error::other(format!("database {}: {error}", path.display()))
}

/// The error for stored data that is damaged or missing.
pub(crate) fn invalid_data(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// Replaces a file as a whole or not at all, even if the power fails.
pub(crate) fn write_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    std::fs::write(&temporary, content)?;
    std::fs::File::open(&temporary)?.sync_all()?;
    move_into_place(&temporary, path)
}

/// Renames a synced file or directory to `path`, and makes the name durable.
pub(crate) fn move_into_place(temporary: &Path, path: &Path) -> io::Result<()> {
    std::fs::rename(temporary, path)?;
    sync_directory(path.parent().unwrap_or_else(|| Path::new(".")))
}

/// The number in a file's `name`, if ferry would write exactly that name for it.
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
/// Closing the file would not unlock it at once: a process that this one is just starting has it
/// open too, until it runs its own program.
#[derive(Debug)]
pub(crate) struct LockedFile(fs::File);

impl LockedFile {
    pub(crate) fn new(file: fs::File) -> Result<Self, fs::TryLockError> {
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, it is unlocked when all have closed it.
        self.0.unlock().ok();
    }
}

/// The name under which a file is written before it is renamed to `path`.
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
        // It shares the lock, as that process does.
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
