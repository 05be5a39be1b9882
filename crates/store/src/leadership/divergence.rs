//! Stops a group at this node if its leader lacks a log entry that this node has committed.
//! `cluster/server.rs` checks every append and snapshot here.
//!
//! Raft rules this out unless a member forgets what it has acknowledged, as when an old copy of its
//! data directory is put back. openraft would trust the leader, and mix the two histories. This
//! node may hold the only copy of acknowledged writes, so it keeps its data and follows no leader.

use std::{
    cmp::Ordering,
    sync::{Arc, OnceLock},
};

use openraft::raft::AppendEntriesRequest;
use tonic::Status;

use crate::{
    log::LogStore,
    types::{LogId, Types, Vote},
};

/// Compares the log ids that leaders send with what one group has committed. Clones share the
/// result.
#[derive(Clone)]
pub(crate) struct Divergence {
    group: u32,
    log: LogStore,
    /// The last applied log id at startup, as a lower bound on what is committed. The log's own
    /// commit index is not synced, so a crash can set it back.
    applied_at_start: Option<LogId>,
    found: Arc<OnceLock<String>>,
}

impl Divergence {
    pub(crate) fn new(group: u32, log: LogStore, applied_at_start: Option<LogId>) -> Self {
        Self {
            group,
            log,
            applied_at_start,
            found: Arc::default(),
        }
    }

    /// Returns why the group has stopped serving, phrased to follow its name. Returns `None` if no
    /// divergence was found.
    pub(crate) fn found(&self) -> Option<&str> {
        self.found.get().map(String::as_str)
    }

    /// Refuses an append that contradicts a committed log entry, and every append after that.
    pub(crate) fn admit_append(&self, append: &AppendEntriesRequest<Types>) -> Result<(), Status> {
        let named = append.prev_log_id.into_iter().chain(append.leader_commit);
        let sent = append.entries.iter().map(|entry| entry.log_id);
        self.admit(&append.vote, named.chain(sent))
    }

    /// Checks the log ids (`entries`) in a message from `leader`. If one of them contradicts a
    /// committed log entry, refuses this message and all later ones.
    pub(crate) fn admit(
        &self,
        leader: &Vote,
        entries: impl IntoIterator<Item = LogId>,
    ) -> Result<(), Status> {
        let (committed, own) = self.log.committed_under();
        // Skip the check for a deposed leader. It may rightly lack committed entries, and openraft
        // rejects it for its outdated vote.
        let is_current = own.is_none_or(|own| leader.leader_id >= own.leader_id);
        if is_current
            && let Some(committed) = committed.max(self.applied_at_start)
            && entries.into_iter().any(|id| !fit_one_log(id, committed))
        {
            self.found.get_or_init(|| self.report(leader, committed));
        }
        match self.found() {
            Some(why) => Err(Status::failed_precondition(format!(
                "group {} {why}",
                self.group
            ))),
            None => Ok(()),
        }
    }

    fn report(&self, leader: &Vote, committed: LogId) -> String {
        let why = format!(
            "has stopped serving at this node: its leader, node {}, lacks log entry {}, which this \
             node has committed. Was an older copy of a data directory put back? This node keeps \
             its data, which may hold acknowledged writes that the others have lost; see \
             \"Repairing a replica\" in docs/store/cluster.md",
            leader.leader_id.node_id, committed.index
        );
        tracing::error!(group = self.group, "the Raft group {why}");
        why
    }
}

/// Returns whether one log can hold both entries. Leader ids never decrease along a log, so index 5
/// from term 3 cannot be in the same log as index 9 from term 2.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id <= other.leader_id,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id >= other.leader_id,
    }
}
