//! Implements openraft's state machine for one group, on top of its [`StateStore`]. It passes
//! committed entries to the apply thread, decides when a snapshot is due, and creates and installs
//! snapshots.
//!
//! The log must never drop an entry whose effect exists only in memory. openraft purges the log up
//! to the last snapshot that it knows of, so a snapshot is reported to it only after the state has
//! been flushed at least that far.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, Snapshot,
    storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine},
};
use tokio::{
    sync::oneshot,
    task::{self, JoinHandle},
};

use crate::{
    disk::database,
    metrics::RaftMetrics,
    snapshot::{self, SnapshotFile},
    state::{ApplyChunk, ApplyThread, StateStore},
    types::{LogId, SnapshotMeta, StoredMembership, Types},
};

/// A chunk is handed to the apply thread once its log entries reach this many bytes.
const CHUNK_BYTES: usize = 4 << 20;

/// The disk space that running snapshots and compactions have reserved, in bytes. It is global
/// because all groups of a node make their snapshots at about the same time, on the same disk.
static PROMISED: AtomicU64 = AtomicU64::new(0);

/// A reservation of disk space for one snapshot or compaction. Dropping it releases the space.
pub(crate) struct Room(u64);

impl Room {
    /// Reserves `bytes` on a disk with `free` bytes left. Returns `None` if they do not fit beside
    /// the existing reservations.
    pub(crate) fn promise(bytes: u64, free: u64) -> Option<Self> {
        let others = PROMISED.fetch_add(bytes, Ordering::Relaxed);
        let room = Self(bytes);
        (others.saturating_add(bytes) <= free).then_some(room)
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        PROMISED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

type MachineSnapshot = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// The state machine of one group.
pub(crate) struct StateMachine {
    store: Arc<StateStore>,
    apply: ApplyThread,
    log_bytes_max: u64,
    /// Whether there are other nodes, which may need a snapshot as a file.
    has_peers: bool,
    /// Whether the disk was too full for a snapshot at the last check. Avoids repeating the error
    /// message.
    lacks_room: bool,
    /// The disk space reserved for the snapshot that is about to be written.
    room: Option<Room>,
    /// Dropped with the state machine, which signals the receiver that [`StateMachine::start`]
    /// returned.
    _alive: oneshot::Sender<()>,
}

impl StateMachine {
    /// Starts the state machine and its apply thread on an open `store`. The returned receiver
    /// completes when openraft drops the state machine.
    ///
    /// A snapshot is due when the log since the last one has reached both `log_bytes_max` and the
    /// size of the state. Snapshots therefore write no more than about as much as the log does.
    pub(crate) fn start(
        store: Arc<StateStore>,
        metrics: Arc<RaftMetrics>,
        log_bytes_max: u64,
    ) -> io::Result<(Self, oneshot::Receiver<()>)> {
        let apply = ApplyThread::start(Arc::clone(&store), metrics)?;
        let (alive, gone) = oneshot::channel();
        Ok((
            Self {
                store,
                apply,
                log_bytes_max,
                has_peers: true,
                lacks_room: false,
                room: None,
                _alive: alive,
            },
            gone,
        ))
    }

    /// Marks the node as standalone. Its snapshots only flush the state, so one is due after every
    /// `log_bytes_max` bytes of log, however large the state is.
    pub(crate) const fn stand_alone(&mut self) {
        self.has_peers = false;
    }

    /// Returns whether to make a snapshot now, if the state has a size of `bytes`. If so, reserves
    /// the disk space for it.
    pub(super) fn is_due(&mut self, bytes: u64) -> bool {
        let since = self.store.bytes_since_snapshot.load(Ordering::Relaxed);
        since >= self.log_bytes_max.max(bytes) && self.has_room(bytes)
    }

    /// Tries to reserve disk space for a snapshot of at least `bytes`, and returns whether that
    /// succeeded. A snapshot can be postponed, but one that fills the disk stops the group. It
    /// would stop the other nodes too, since all of them make their snapshots at about the same log
    /// entry.
    fn has_room(&mut self, bytes: u64) -> bool {
        let bytes = bytes.max(self.store.snapshot_bytes());
        let free = self.store.free_bytes().unwrap_or(u64::MAX);
        let lacked_room = std::mem::replace(&mut self.lacks_room, free < bytes);
        if self.lacks_room && !lacked_room {
            tracing::error!(
                "{}: a snapshot takes {bytes} bytes and the disk has {free} left, so the Raft log \
                 grows until the disk is full; make room, or use a larger disk",
                self.store.home.display()
            );
        }
        self.room = match self.lacks_room {
            true => None,
            false => Room::promise(bytes, free),
        };
        self.room.is_some()
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.store.position();
        Ok((position.applied, position.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut chunk = ApplyChunk::default();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            chunk.push(entry, responder);
            if chunk.bytes >= CHUNK_BYTES {
                self.apply.apply(std::mem::take(&mut chunk)).await?;
            }
        }
        if chunk.entries.is_empty() {
            Ok(())
        } else {
            self.apply.apply(chunk).await
        }
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let since = self.store.bytes_since_snapshot.load(Ordering::Relaxed);
        let is_long = since >= self.log_bytes_max;
        let is_wanted = self.store.wants_snapshot.swap(false, Ordering::Relaxed);
        if force
            || is_wanted && (!self.has_peers || self.has_room(0))
            || is_long && (!self.has_peers || self.is_due(self.store.stored_bytes()))
        {
            Some(self.get_snapshot_builder().await)
        } else {
            None
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let covered = self.store.bytes_since_snapshot.swap(0, Ordering::Relaxed);
        let (store, room) = (Arc::clone(&self.store), self.room.take());
        let (fixed, is_fixed) = oneshot::channel();
        let has_peers = self.has_peers;
        let writing = task::spawn_blocking(move || {
            let fixed = || fixed.send(()).unwrap_or(());
            let written = match has_peers {
                true => snapshot::write(&store, fixed),
                false => snapshot::flush(&store, fixed),
            };
            match &written {
                Ok((meta, _)) => {
                    let end = meta.last_log_id.map_or(0, |id| id.index);
                    let ends = &store.snapshot_ends;
                    ends.send_modify(|[older, newer]| *older = std::mem::replace(newer, end));
                }
                Err(_) => {
                    store
                        .bytes_since_snapshot
                        .fetch_add(covered, Ordering::Relaxed);
                }
            }
            drop(room);
            written.map(|(meta, snapshot)| Snapshot { meta, snapshot })
        });
        // Return only once the snapshot's content is fixed. Otherwise it could include entries that
        // are applied later, and be ahead of the position that openraft knows to be applied.
        is_fixed.await.ok();
        Builder {
            writing: Some(writing),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        mut snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let (store, meta) = (Arc::clone(&self.store), meta.clone());
        blocking(move || {
            let _own = store.lock_snapshot();
            store.replace(|db| {
                let position = snapshot.load(db, &store.is_closing)?;
                if snapshot::meta(&position) == meta {
                    Ok(position)
                } else {
                    let what = "the snapshot's log position does not match its metadata";
                    Err(database::invalid_data(what))
                }
            })?;
            snapshot.save_as(&store.snapshot_path())
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<MachineSnapshot>> {
        let mut found = SnapshotFile::of(&self.store);
        if is_damaged(&found) {
            // Opening the file reads only its head. The receiving node detects any damage further
            // on.
            let store = Arc::clone(&self.store);
            blocking(move || snapshot::repair(&store)).await?;
            found = SnapshotFile::of(&self.store);
        }
        Ok(found?.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Removes the snapshot if it ends before the log begins. openraft would send such a snapshot
/// forever, but creates a new one if there is none. `purged` and `last` are the ids of the last
/// purged log entry and of the last log entry. Blocks the thread.
///
/// A crash can leave such a snapshot. Other nodes may commit entries before this node's own log has
/// them on disk, so the flushed state can be ahead of the log. openraft then drops the whole log at
/// startup.
pub(crate) fn remove_stale_snapshot(
    store: &StateStore,
    purged: Option<LogId>,
    last: Option<LogId>,
) -> io::Result<()> {
    let applied = store.position().applied;
    let begin = if applied > last { applied } else { purged };
    let found = SnapshotFile::open(&store.snapshot_path());
    if is_damaged(&found) {
        // `get_current_snapshot` repairs a damaged snapshot when openraft asks for it.
        return Ok(());
    }
    match found? {
        Some((meta, _)) if meta.last_log_id < begin => store.remove_snapshot(),
        _ => Ok(()),
    }
}

fn is_damaged<T>(found: &io::Result<T>) -> bool {
    let fault = found.as_ref().err();
    fault.is_some_and(|fault| fault.kind() == io::ErrorKind::InvalidData)
}

/// A snapshot that is being written.
pub(crate) struct Builder {
    writing: Option<JoinHandle<io::Result<MachineSnapshot>>>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<MachineSnapshot> {
        match self.writing.take() {
            Some(writing) => writing.await.map_err(io::Error::other)?,
            None => Err(io::Error::other("a snapshot builder builds one snapshot")),
        }
    }
}

/// Runs `work` on tokio's blocking pool. A panic in it is returned as an error.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    task::spawn_blocking(work).await.map_err(io::Error::other)?
}
