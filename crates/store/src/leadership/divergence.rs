//! Stops a node whose leader lacks an entry that the node has committed.
//!
//! Raft rules that out, unless a member forgets what it had acknowledged, as when an old copy of its
//! directory is put back. openraft trusts the leader then, and would join the two histories. This
//! node may hold the only copy of acknowledged writes, so it keeps its data and follows nobody.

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

/// Compares what leaders send with what one group has committed. Clones share the verdict.
#[derive(Clone)]
pub(crate) struct Divergence {
    group: u32,
    log: LogStore,
    /// The log's own record of what is committed is not synced, so a crash can set it back.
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

    /// Why the group has stopped serving, phrased to follow its name.
    pub(crate) fn found(&self) -> Option<&str> {
        self.found.get().map(String::as_str)
    }

    /// Refuses an append that contradicts a committed entry, and all appends after it.
    pub(crate) fn admit_append(&self, append: &AppendEntriesRequest<Types>) -> Result<(), Status> {
        let named = append.prev_log_id.into_iter().chain(append.leader_commit);
        let sent = append.entries.iter().map(|entry| entry.log_id);
        self.admit(&append.vote, named.chain(sent))
    }

    /// Refuses any message of a `leader` whose log `entries` contradict a committed entry, and all
    /// messages after it.
    pub(crate) fn admit(
        &self,
        leader: &Vote,
        entries: impl IntoIterator<Item = LogId>,
    ) -> Result<(), Status> {
        let (committed, own) = self.log.committed_under();
        // A deposed leader may lack committed entries. openraft refuses it by its vote.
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

/// Whether one log can hold both entries: its leader ids never decrease.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id <= other.leader_id,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id >= other.leader_id,
    }
}
