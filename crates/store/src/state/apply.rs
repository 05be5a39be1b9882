//! The thread that applies committed log entries to a state database. `state_machine` starts one
//! for each group, and hands it the entries in chunks.
//!
//! Inserting into RocksDB is most of the cost of a small write, and an insert sometimes has to wait
//! for a flush. A dedicated thread keeps both from blocking the threads that serve calls.
//!
//! A chunk normally becomes one write batch. It is split if a conditional write must see earlier
//! writes, if its keys are very large, or where the state is to be hashed (see the module `hash`).
//! Every write batch also stores the log position that the state has reached with it.

use std::{
    io,
    sync::{Arc, atomic::Ordering, mpsc},
    thread::{self, JoinHandle},
};

use ferry_base::command::{Applied, Command, CommandError};
use openraft::{EntryPayload, storage::ApplyResponder};
use rocksdb::{DB, WriteBatch};
use tokio::{sync::oneshot, time::Instant};

use super::{Position, StateStore, pending_changes::PendingChanges, view, write_sessions::Verdict};
use crate::{
    disk::{crash_point, database, keys},
    log::weight,
    metrics::RaftMetrics,
    state,
    types::{Entry, StoredMembership, Types},
};

/// Pending changes are written once their keys exceed this many bytes. A single command whose keys
/// exceed it is written in pieces, so a concurrent read may see only part of that command.
const KEY_BYTES_MAX: usize = 32 << 20;
/// The bytes of keys in each piece of a command that exceeds `KEY_BYTES_MAX`. This is about one
/// memtable.
const PIECE_BYTES: usize = 2 << 20;

/// Log entries that are applied together, and the responders that wait for their results.
#[derive(Default)]
pub(crate) struct ApplyChunk {
    pub(crate) entries: Vec<Entry>,
    pub(crate) responders: Vec<Option<ApplyResponder<Types>>>,
    pub(crate) bytes: usize,
}

impl ApplyChunk {
    pub(crate) fn push(&mut self, entry: Entry, responder: Option<ApplyResponder<Types>>) {
        self.bytes += weight(&entry);
        self.entries.push(entry);
        self.responders.push(responder);
    }
}

type Work = (ApplyChunk, oneshot::Sender<io::Result<()>>);

/// The handle to the apply thread. Dropping it waits for the thread to end.
pub(crate) struct ApplyThread {
    work: mpsc::Sender<Work>,
    thread: Option<JoinHandle<()>>,
}

impl ApplyThread {
    pub(crate) fn start(store: Arc<StateStore>, metrics: Arc<RaftMetrics>) -> io::Result<Self> {
        let (work, queue) = mpsc::channel::<Work>();
        let thread = thread::Builder::new()
            .name("ferry-apply".into())
            .spawn(move || {
                let mut keys = Vec::new();
                for (chunk, done) in queue {
                    done.send(apply(&store, &metrics, &mut keys, chunk)).ok();
                }
            })?;
        Ok(Self {
            work,
            thread: Some(thread),
        })
    }

    /// Applies `chunk` on the thread, which also sends each result to its responder. Returns when
    /// that is done.
    pub(crate) async fn apply(&self, chunk: ApplyChunk) -> io::Result<()> {
        let stopped = || io::Error::other("the apply thread has stopped");
        let (done, applied) = oneshot::channel();
        self.work.send((chunk, done)).map_err(|_| stopped())?;
        applied.await.map_err(|_| stopped())?
    }
}

impl Drop for ApplyThread {
    fn drop(&mut self) {
        let (closed, _) = mpsc::channel();
        self.work = closed;
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

fn apply(
    store: &StateStore,
    metrics: &RaftMetrics,
    keys: &mut Vec<u8>,
    chunk: ApplyChunk,
) -> io::Result<()> {
    let Some(last) = chunk.entries.last() else {
        return Ok(());
    };
    let begin = Instant::now();
    let db = store.database.get()?;
    let mut run = Run {
        db: &db,
        store,
        position: store.position(),
        new_membership: false,
        pending: PendingChanges::new(keys),
    };
    let results = chunk.entries.iter().map(|entry| run.entry(entry));
    let results = results.collect::<io::Result<Vec<_>>>()?;
    crash_point::reached(crash_point::APPLY_WRITE);
    run.write_pending()?;
    let position = run.position;
    crash_point::reached(crash_point::APPLY_WRITTEN);
    drop(db);
    store
        .bytes_since_snapshot
        .fetch_add(chunk.bytes as u64, Ordering::Relaxed);
    metrics.applied(last.log_id.index);
    store.set_position(position);
    metrics.apply_seconds.observe(begin.elapsed().as_secs_f64());
    for (responder, result) in chunk.responders.into_iter().zip(results) {
        if let Some(responder) = responder {
            responder.send(result);
        }
    }
    Ok(())
}

/// The working state while one chunk is applied.
struct Run<'a> {
    db: &'a DB,
    store: &'a StateStore,
    /// The position that the state will have once all pending changes are written.
    position: Position,
    new_membership: bool,
    pending: PendingChanges<'a>,
}

impl<'a> Run<'a> {
    fn entry(&mut self, entry: &'a Entry) -> io::Result<Applied> {
        if self.pending.key_bytes() > KEY_BYTES_MAX {
            self.write_pending()?;
        }
        let result = match &entry.payload {
            EntryPayload::Normal(command) => self.once(entry, command)?,
            EntryPayload::Blank => Applied::Done,
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.position.membership = stored;
                self.new_membership = true;
                Applied::Done
            }
        };
        self.position.applied = Some(entry.log_id);
        if let EntryPayload::Normal(command) = &entry.payload
            && let Some(awaited) = self.store.take_awaited(command)
        {
            self.write_pending()?;
            awaited.hash(self.store, entry.log_id.index)?;
        }
        Ok(result)
    }

    /// Applies `command`, unless its write id shows that it is a duplicate or has expired. A
    /// duplicate reports success, and an expired id reports a conflict.
    fn once(&mut self, entry: &Entry, command: &'a Command) -> io::Result<Applied> {
        let Some(id) = command.write_id().filter(|_| command.kind().is_ok()) else {
            return self.command(entry, command);
        };
        let verdict = self.store.write_sessions().verdict(&id);
        let result = match verdict {
            Verdict::New => self.command(entry, command)?,
            Verdict::Superseded => return Ok(Applied::Done),
            Verdict::Expired => Applied::Conflict,
        };
        if result == Applied::Done {
            self.store.write_sessions().record(&id, &mut self.pending);
        }
        Ok(result)
    }

    fn command(&mut self, entry: &Entry, command: &'a Command) -> io::Result<Applied> {
        if command.expansion().bytes > KEY_BYTES_MAX {
            return self.in_pieces(entry.log_id.index, command);
        }
        match self.pending.collect(command) {
            Err(foreign) => Err(unknown(entry, &foreign)),
            Ok(Err(malformed)) => Ok(malformed),
            Ok(Ok(mut collected)) if collected.is_conditional() => {
                if collected.has_offsets_before() {
                    self.count_deletions();
                    let batch = self.pending.batch_before(&mut collected);
                    self.write(batch)?;
                }
                self.pending
                    .keep_if_expected(self.db, self.store, &collected)
            }
            Ok(Ok(_)) => Ok(Applied::Done),
        }
    }

    /// Applies a command whose keys are too large to hold in memory at once. Checks the whole
    /// command first, and then writes it in pieces.
    ///
    /// After a crash, the command is applied again on top of some of its own changes, which could
    /// make its expected offsets mismatch. The log index under `keys::IN_PIECES` therefore records
    /// that the command has passed its checks.
    fn in_pieces(&mut self, index: u64, command: &'a Command) -> io::Result<Applied> {
        self.write_pending()?;
        let begun = self.db.get(keys::IN_PIECES);
        let begun = begun.map_err(database::io_error(self.db.path()))?;
        if begun.and_then(|stored| view::parse_offset(&stored)) != Some(index) {
            let mut is_expected = Ok(true);
            let parsed = command.changes(|change| {
                if matches!(is_expected, Ok(true)) {
                    is_expected = self.pending.is_expected(self.db, self.store, change);
                }
            });
            match (parsed, is_expected?) {
                (Err(_), _) => return Ok(Applied::Malformed),
                (Ok(()), false) => return Ok(Applied::Conflict),
                (Ok(()), true) => self.pending.put_number(keys::IN_PIECES, Some(index)),
            }
        }
        let mut written = Ok(());
        let parsed = command.changes(|change| {
            if written.is_ok() {
                self.pending.add_unchecked(change);
                if self.pending.key_bytes() > PIECE_BYTES {
                    written = self.write_pending();
                }
            }
        });
        parsed.map_err(io::Error::other)?;
        written.map(|()| Applied::Done)
    }

    fn write_pending(&mut self) -> io::Result<()> {
        self.count_deletions();
        let batch = self.pending.take();
        self.write(batch)
    }

    fn count_deletions(&self) {
        for key in self.pending.deleted() {
            self.store.dead_bytes.on_delete(self.db, key);
        }
    }

    fn write(&self, mut batch: WriteBatch) -> io::Result<()> {
        self.position.write(&mut batch, self.new_membership);
        state::write(self.db, batch)
    }
}

fn unknown(entry: &Entry, foreign: &CommandError) -> io::Error {
    database::invalid_data(format!("log entry {}: {foreign}", entry.log_id.index))
}
