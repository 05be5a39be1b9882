//! Frees the disk space of deleted data while a group has few writes. Each group runs one
//! [`Reclaimer`] as a background task.
//!
//! Compactions and snapshots are otherwise triggered by the volume of new writes, and a deletion
//! adds only a few bytes. So deleted data would stay in three places: the log, the last snapshot,
//! and the state's table files, where listings have to read past it.

use std::{
    fs, io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{Raft, async_runtime::watch::WatchReceiver as _};

use crate::{
    log::LogStore,
    state::StateStore,
    state_machine::{self, Room, StateMachine},
    types::{LogId, Types},
};

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Space is reclaimed only if fewer records than this have changed since the last check.
const QUIET_CHANGES: u64 = 5_000;
/// A margin in bytes. The log is purged, or the snapshot replaced, only once it exceeds its size
/// threshold by more than this.
const SLACK_BYTES: u64 = 4 << 20;

/// The task that frees one group's disk space, with the state that it keeps between checks.
pub(super) struct Reclaimer {
    raft: Raft<Types, StateMachine>,
    log: LogStore,
    state: Arc<StateStore>,
    /// The state database's sequence number, which counts its changes, at the last check.
    changes: u64,
    /// The last log id in the snapshot and the last purged log id, as of the last compaction of the
    /// log.
    compacted: [Option<LogId>; 2],
    /// Whether the last attempt to compact the state lacked disk space. Avoids repeating the
    /// warning.
    lacks_room: bool,
}

impl Reclaimer {
    pub(super) fn new(
        raft: Raft<Types, StateMachine>,
        log: LogStore,
        state: Arc<StateStore>,
    ) -> Self {
        Self {
            raft,
            log,
            state,
            changes: 0,
            compacted: [None; 2],
            lacks_room: false,
        }
    }

    /// Checks every `CHECK_EVERY`, until the group stops.
    pub(super) async fn run(mut self) {
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            tokio::time::sleep(CHECK_EVERY).await;
            let checked = state_machine::blocking(move || Ok((self.check(), self))).await;
            let Ok((purge, reclaimer)) = checked else {
                return;
            };
            self = reclaimer;
            let trigger = self.raft.trigger();
            if self.state.wants_snapshot.load(Ordering::Relaxed) {
                trigger.snapshot().await.ok();
            }
            match purge {
                Ok(Some(upto)) => trigger.purge_log(upto.index).await.unwrap_or(()),
                Ok(None) => {}
                Err(error) => tracing::warn!("the space of deleted data is not freed: {error}"),
            }
        }
    }

    /// If the group is quiet, compacts the state and the log where that is due, and sets
    /// `wants_snapshot` if the snapshot is outdated. Returns the log id up to which the log should
    /// be purged, if any. Blocks the thread.
    fn check(&mut self) -> io::Result<Option<LogId>> {
        let dead_bytes = self.state.dead_bytes.check();
        let changes = self.state.database.get()?.latest_sequence_number();
        if changes.abs_diff(std::mem::replace(&mut self.changes, changes)) >= QUIET_CHANGES {
            return Ok(None);
        }
        self.compact_state(dead_bytes)?;
        let snapshot = self.raft.metrics().borrow_watched().snapshot;
        let ends = [snapshot, self.log.purged()];
        if std::mem::replace(&mut self.compacted, ends) != ends {
            self.log.compact_purged()?;
        }
        let live = self.state.snapshot_bytes();
        let since = self.state.bytes_since_snapshot.load(Ordering::Relaxed);
        let file = fs::metadata(self.state.snapshot_path()).map_or(0, |file| file.len());
        // A new snapshot writes about `live` bytes, and frees the old file and the log since then.
        // Ask for one only if it frees more than twice what it writes.
        let is_outdated = file + since > 2 * live + SLACK_BYTES;
        self.state
            .wants_snapshot
            .store(is_outdated, Ordering::Relaxed);
        // openraft keeps some log entries from before the snapshot, for lagging followers. Purge
        // them if they are larger than the state, since sending the snapshot is then cheaper.
        let kept = self.log.stored_bytes()?.saturating_sub(since);
        Ok(snapshot.filter(|_| kept > live + SLACK_BYTES))
    }

    fn compact_state(&mut self, dead_bytes: u64) -> io::Result<()> {
        let tables = self.state.tables()?;
        if tables.tombstones == 0 {
            // RocksDB's own compactions have already freed the deleted data.
            self.state.dead_bytes.on_freed(dead_bytes);
            return Ok(());
        }
        // Skip the compaction while an old read is running: its RocksDB snapshot may predate the
        // deletions, and would keep the deleted data alive.
        if !tables.are_worth_rewriting(dead_bytes)
            || self.state.has_reader_older_than(CHECK_EVERY)?
        {
            return Ok(());
        }
        // A compaction that fills the disk would stop the group.
        let room = Room::promise(tables.bytes, self.state.free_bytes()?);
        let lacked_room = std::mem::replace(&mut self.lacks_room, room.is_none());
        match room {
            Some(_room) => {
                self.state.database.compact(None)?;
                self.state.dead_bytes.on_freed(dead_bytes);
                Ok(())
            }
            None if lacked_room => Ok(()),
            None => Err(io::Error::other(format!(
                "compacting {} may take {} bytes, and the disk has less; make room",
                self.state.home.display(),
                tables.bytes
            ))),
        }
    }
}
