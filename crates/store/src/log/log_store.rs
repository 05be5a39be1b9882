//! Implements openraft's log storage for one group, on top of the log database that all groups
//! share.
//!
//! The log's positions and recent entries are in memory, under one lock that is never held during
//! slow work. The writer thread (`log_writer.rs`) does all writes to disk. So an append returns at
//! once, its entries can be read at once, and openraft can start the next append while the sync
//! runs. The store's throughput comes from this pipelining.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use ferry_layers::internal::lock;
use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::{
    LogState, OptionalSend,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
};
use rocksdb::{IteratorMode, Range};
use tokio::{sync::oneshot, time::Instant};

use super::{
    log_disk::{self, StoredEntries, edge_log_id, read_hard_state},
    log_tail::LogTail,
    log_writer::{self, LogWriter, WriteRequest},
};
use crate::{
    disk::{
        Database, codec, crash_point,
        keys::{self, HardState},
    },
    metrics::{LogMetrics, RaftMetrics},
    types::{Entry, LogId, Types, Vote},
};

/// The most bytes of recent log entries that each group keeps in memory. Entries that are not in
/// the database yet are kept even beyond this.
const TAIL_BYTES: usize = 32 << 20;
/// The most bytes of log entries in one limited read, unless a single entry is larger.
const READ_BYTES: usize = 2 << 20;

/// The log database and its writer, which all groups of a node share.
pub(crate) struct LogDatabase {
    database: Arc<Database>,
    writer: LogWriter,
}

/// One group's part of the log. Clones read and write the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<LogDatabase>,
    log: Arc<GroupLog>,
}

/// The part of a group's log that is in memory.
pub(crate) struct GroupLog {
    pub(crate) group: u32,
    pub(crate) metrics: Arc<RaftMetrics>,
    state: Mutex<State>,
}

/// A log's positions, vote and recent entries.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) tail: LogTail,
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The index of the oldest entry, or of the next entry if the log is empty.
    first: u64,
    last: Option<LogId>,
    committed: Option<LogId>,
}

impl GroupLog {
    #[cfg(test)]
    pub(crate) fn empty(group: u32, metrics: Arc<RaftMetrics>) -> Arc<Self> {
        Arc::new(Self {
            group,
            metrics,
            state: Mutex::default(),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl LogDatabase {
    /// Opens the database with write buffers of `buffer_bytes`, and starts its writer thread.
    /// Blocks the calling thread.
    pub(crate) fn open(
        path: &Path,
        buffer_bytes: usize,
        metrics: LogMetrics,
    ) -> io::Result<Arc<Self>> {
        let database = Arc::new(log_disk::open(path, buffer_bytes)?);
        let writer = LogWriter::start(Arc::clone(&database), metrics)?;
        Ok(Arc::new(Self { database, writer }))
    }

    /// Opens one group's log, and reads its positions. Blocks the thread.
    pub(crate) fn group(
        self: &Arc<Self>,
        group: u32,
        metrics: Arc<RaftMetrics>,
    ) -> io::Result<LogStore> {
        let db = self.database.get()?;
        let purged = read_hard_state(&db, group, HardState::Purged, codec::read_log_id)?;
        let state = State {
            tail: LogTail::new(TAIL_BYTES),
            vote: read_hard_state(&db, group, HardState::Vote, codec::read_vote)?,
            committed: read_hard_state(&db, group, HardState::Committed, codec::read_log_id)?,
            first: match &purged {
                Some(id) => id.index + 1,
                None => edge_log_id(&db, group, IteratorMode::Start)?.map_or(0, |id| id.index),
            },
            last: edge_log_id(&db, group, IteratorMode::End)?.max(purged),
            purged,
        };
        let log = Arc::new(GroupLog {
            group,
            metrics,
            state: Mutex::new(state),
        });
        Ok(LogStore {
            shared: Arc::clone(self),
            log,
        })
    }

    /// Simulates a hung disk until the returned sender is dropped.
    #[cfg(test)]
    pub(crate) fn hang(&self) -> std::sync::mpsc::Sender<()> {
        let (hung, until) = std::sync::mpsc::channel();
        self.writer.enqueue(WriteRequest::Hang(until)).unwrap();
        hung
    }

    /// Writes all queued requests, and then closes the database. Blocks the thread.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.writer.stop();
        self.database.close()
    }
}

impl LogStore {
    /// Returns the approximate size of this group's log entries on disk, in bytes. Excludes entries
    /// that are only in the write-ahead log.
    pub(crate) fn stored_bytes(&self) -> io::Result<u64> {
        let group = self.log.group;
        let (from, to) = (keys::entry(group, 0), keys::entry(group, u64::MAX));
        let range = Range::new(&from, &to);
        Ok(self
            .shared
            .database
            .get()?
            .get_approximate_sizes(&[range])
            .into_iter()
            .sum())
    }

    /// Frees the space that purged entries still take: in the write-ahead log, and in files that
    /// the purge could not delete whole. Blocks the thread.
    pub(crate) fn compact_purged(&self) -> io::Result<()> {
        let database = &self.shared.database;
        let db = database.get()?;
        db.flush().map_err(crate::disk::io_error(db.path()))?;
        drop(db);
        let Some(purged) = self.purged() else {
            return Ok(());
        };
        let [from, to] = [0, purged.index].map(|index| keys::entry(self.log.group, index));
        database.compact(Some(&from[..]..&to[..]))
    }

    /// Returns the id of the last purged log entry.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.log.lock().purged
    }

    /// Returns the last log entry that is known to be committed, and the vote, both read at the
    /// same moment.
    pub(crate) fn committed_under(&self) -> (Option<LogId>, Option<Vote>) {
        let state = self.log.lock();
        (state.committed.max(state.purged), state.vote)
    }

    /// Returns the id of the log's last entry, which may have been purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.log.lock().last
    }

    /// Reads the entries of `start..end` that exist, as of one moment. With `max_bytes`, it may
    /// return only the first few, but returns at least one if any exists.
    fn read(&self, start: u64, end: u64, max_bytes: Option<usize>) -> io::Result<Vec<Entry>> {
        let (mut recent, limit) = (Vec::new(), max_bytes.unwrap_or(usize::MAX));
        let db;
        let stored = {
            let state = self.log.lock();
            let start = start.max(state.first);
            let end = end.min(state.last.map_or(0, |id| id.index + 1));
            let tail = state.tail.first().unwrap_or(end).min(end);
            if start >= tail || max_bytes.is_none() {
                state.tail.copy(start.max(tail), end, limit, &mut recent);
            }
            if start >= tail {
                return Ok(recent);
            }
            // Create the view while holding the lock. Otherwise a concurrent purge or truncation
            // could remove entries from it, and a missing entry stops the group.
            db = self.shared.database.get()?;
            StoredEntries::now(&db, self.log.group, start..tail)
        };
        let mut entries = stored.read(limit)?;
        entries.append(&mut recent);
        Ok(entries)
    }

    async fn write_durably(
        &self,
        request: impl FnOnce(log_writer::Done) -> WriteRequest,
    ) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        self.shared.writer.enqueue(request(done))?;
        durable
            .await
            .unwrap_or_else(|_| Err(io::Error::other("the log writer has stopped")))
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // Read in pieces, so that replaying after a restart does not load the whole log into
        // memory.
        let (store, (start, end)) = (self.clone(), bounds(&range));
        let pieces = stream::try_unfold(start, move |start| {
            let piece = store.read(start, end, Some(READ_BYTES)).map(|entries| {
                let next = entries.last()?.log_id.index + 1;
                Some((stream::iter(entries.into_iter().map(io::Result::Ok)), next))
            });
            std::future::ready(piece)
        });
        Box::pin(pieces.try_flatten())
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, None)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, Some(READ_BYTES))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.lock().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.log.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (log, vote) = (Arc::clone(&self.log), *vote);
        crash_point::reached(crash_point::VOTE_SAVE);
        self.write_durably(|done| WriteRequest::Vote(log, vote, done))
            .await?;
        crash_point::reached(crash_point::VOTE_SAVED);
        self.log.lock().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(id) = committed else { return Ok(()) };
        self.log.lock().committed = Some(id);
        self.log.metrics.committed(id.index);
        self.shared
            .writer
            .enqueue(WriteRequest::Committed(Arc::clone(&self.log), id))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut state = self.log.lock();
            for entry in &entries {
                if state.last.is_none() {
                    state.first = entry.log_id.index;
                }
                state.last = Some(entry.log_id);
                state.tail.push(entry.clone());
            }
        }
        let (log, since) = (Arc::clone(&self.log), Instant::now());
        self.shared.writer.enqueue(WriteRequest::Append {
            log,
            entries,
            callback,
            since,
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let index = last.map(|id| id.index);
        let end = {
            let mut state = self.log.lock();
            let end = state.last.map(|id| id.index);
            if end <= index {
                return Ok(());
            }
            state.tail.truncate_after(index);
            state.last = last.max(state.purged);
            end.unwrap_or(0)
        };
        let (log, from) = (Arc::clone(&self.log), index.map_or(0, |index| index + 1));
        self.write_durably(|done| WriteRequest::Truncate(log, from, end, done))
            .await?;
        // Truncate the tail again. Appends that were queued earlier may have completed meanwhile,
        // and marked the truncated indexes as written.
        self.log.lock().tail.truncate_after(index);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut state = self.log.lock();
            if state.purged >= Some(upto) {
                return Ok(());
            }
            state.purged = Some(upto);
            state.first = upto.index + 1;
            state.last = state.last.max(Some(upto));
            state.tail.purge(upto.index);
        }
        self.shared
            .writer
            .enqueue(WriteRequest::Purge(Arc::clone(&self.log), upto))
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&index) => index,
        Bound::Excluded(&index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&index) => index.saturating_add(1),
        Bound::Excluded(&index) => index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
