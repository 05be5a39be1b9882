//! One group's state machine, as openraft sees it.
//!
//! It hands committed entries to the apply thread, and reports the state's
//! position and its snapshots. The log must never drop an entry whose effect
//! exists only in memory. openraft purges the log up to the last snapshot that
//! it knows of, so it is told of a snapshot only after the state was flushed at
//! least that far.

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

/// Most bytes of log entries that are applied in one write batch.
const CHUNK_BYTES: usize = 4 << 20;

/// Bytes promised to the snapshots that are being written. All groups of a node make theirs at
/// about the same time, on the same disk.
static PROMISED: AtomicU64 = AtomicU64::new(0);

/// Room on the disk for one snapshot or compaction, until this is dropped.
pub(crate) struct Room(u64);

impl Room {
    /// Promises `bytes` of the `free` ones; `None` if other snapshots leave less.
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
    /// Whether the last snapshot that was due had no room on the disk.
    lacks_room: bool,
    /// For the snapshot that is about to be written.
    room: Option<Room>,
    /// Dropped with the machine, which signals the receiver that
    /// [`StateMachine::start`] returned.
    _alive: oneshot::Sender<()>,
}

impl StateMachine {
    /// Starts the machine over an open state. A snapshot is due when the log
    /// since the last one weighs `log_bytes_max`, or as much as the state if
    /// that is more, so the work for snapshots is at most the work for the log
    /// itself. The receiver is signalled when openraft has dropped the machine.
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

    /// Makes this the machine of a standalone node. Its snapshots copy nothing, so they are due
    /// after `log_bytes_max` whatever the size of the state.
    pub(crate) const fn stand_alone(&mut self) {
        self.has_peers = false;
    }

    /// Whether a snapshot of a state of `bytes` should be made now.
    pub(super) fn is_due(&mut self, bytes: u64) -> bool {
        let since = self.store.bytes_since_snapshot.load(Ordering::Relaxed);
        since >= self.log_bytes_max.max(bytes) && self.has_room(bytes)
    }

    /// Whether the disk has room for a snapshot of a state of `bytes`. A snapshot can wait, but one
    /// that fills the disk ends the group. And since all nodes make theirs at about the same log
    /// entry, it would end the others too.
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
        // Return only once the snapshot's moment is fixed. If it had entries
        // that are applied later, it would be ahead of what openraft knows to
        // be applied.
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
            // Only its head was read here; damage behind that is found by the
            // node that receives it.
            let store = Arc::clone(&self.store);
            blocking(move || snapshot::repair(&store)).await?;
            found = SnapshotFile::of(&self.store);
        }
        Ok(found?.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Removes a snapshot that ends before the log begins. openraft would send it
/// for ever, but makes a new one where there is none. A crash leaves such a
/// snapshot when the state had been flushed further than this node's own log
/// was written, since other nodes had committed those entries; openraft then
/// drops the whole log. Blocks.
pub(crate) fn remove_stale_snapshot(
    store: &StateStore,
    purged: Option<LogId>,
    last: Option<LogId>,
) -> io::Result<()> {
    let applied = store.position().applied;
    let begin = if applied > last { applied } else { purged };
    let found = SnapshotFile::open(&store.snapshot_path());
    if is_damaged(&found) {
        // It is replaced when openraft asks for it.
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

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    task::spawn_blocking(work).await.map_err(io::Error::other)?
}
