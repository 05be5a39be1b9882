//! The settings that `Groups::open` takes, and the errors that it returns.

use std::{io, path::PathBuf};

use ferry_base::store_settings::{GROUPS_MAX, Pipeline, Runtime, Timing};
use rustix::io::Errno;

use super::directory::{DirectoryError, Identity};
use crate::{
    disk::{RESTORE, Space},
    log::BUFFER_BYTES,
    network::Peers,
};

/// The minimum size of a write buffer of the log database, in bytes.
const LOG_BUFFER_LEAST: usize = 1 << 20;

/// A standalone node purges its log after at most this many bytes. Most log entries are then
/// deleted while still in the write buffer, and are never written to a table file or compacted.
const STANDALONE_LOG_BYTES: u64 = BUFFER_BYTES as u64 / 4;

/// The settings with which the groups of a node are opened.
#[derive(Clone, Debug)]
pub struct GroupSettings {
    /// The directory for the log, the states and the snapshots.
    pub data_dir: PathBuf,
    /// Whether a group's proposals are pipelined, or made one at a time.
    pub pipeline: Pipeline,
    /// Whether the groups share the caller's tokio runtime, or each has its own.
    pub runtime: Runtime,
    /// The node that the directory belongs to, and how many groups it holds.
    pub identity: Identity,
    /// The size of the log since a group's last snapshot, in bytes, at which the next snapshot is
    /// due. In a cluster, the log must also be as large as the state. A standalone node's snapshots
    /// copy no data, so it makes one after at most 16 MiB.
    pub log_bytes_max: u64,
    /// The heartbeat interval and the election timeouts.
    pub timing: Timing,
    /// The other nodes of the cluster; `None` for a standalone node.
    pub peers: Option<Peers>,
}

impl GroupSettings {
    /// Returns the default settings of a standalone node: node 1 of the cluster `ferry`, with one
    /// pipelined group on the caller's runtime, and a `log_bytes_max` of 1 GiB.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self {
            data_dir: data_dir.into(),
            pipeline: Pipeline::default(),
            runtime: Runtime::default(),
            identity: Identity::alone(),
            log_bytes_max: 1 << 30,
            timing: Timing::default(),
            peers: None,
        }
    }

    /// Returns the minimum size of the log since the last snapshot, in bytes, at which the next one
    /// is due.
    pub(super) fn snapshot_log_bytes(&self) -> u64 {
        match self.peers {
            Some(_) => self.log_bytes_max,
            None => self.log_bytes_max.min(STANDALONE_LOG_BYTES),
        }
    }

    /// Returns the size of each write buffer of the log database. It follows `log_bytes_max`,
    /// within limits, since a buffer need not hold more log than is kept.
    pub(super) fn log_buffer_bytes(&self) -> usize {
        let kept = usize::try_from(self.log_bytes_max).unwrap_or(usize::MAX);
        kept.clamp(LOG_BUFFER_LEAST, BUFFER_BYTES)
    }

    pub(super) fn store_error(&self, source: io::Error) -> OpenError {
        OpenError::Store {
            path: self.data_dir.clone(),
            source,
        }
    }

    pub(super) fn raft_error(&self, reason: &dyn ToString) -> OpenError {
        OpenError::Raft {
            path: self.data_dir.clone(),
            reason: reason.to_string(),
        }
    }
}

/// Why a node's groups could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The settings ask for no group, or for too many.
    #[error("{groups} Raft groups: must be 1 to {GROUPS_MAX}; set groups to one of them")]
    Groups {
        /// How many were asked for.
        groups: u32,
    },
    /// The groups' metrics are already in the registry.
    #[error("metrics: {0}; open each node's groups with a registry of their own")]
    Metrics(#[from] prometheus::Error),
    /// The directory belongs to a node of a cluster, but was to be opened by a
    /// standalone node.
    #[error(
        "data directory {path}: it belongs to node {node} of cluster {cluster:?}, which takes \
         writes only together with its other nodes; start it with --config and its node's file, or \
         choose another directory"
    )]
    Member {
        /// The directory.
        path: PathBuf,
        /// The node's number.
        node: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// The content of the directory cannot be used.
    #[error("data directory {path}: {source}")]
    Store {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// The log has been purged beyond the last entry that the state has applied.
    #[error(
        "data directory {path}: the log begins after entry {purged}, but the state ends at \
         {applied}; {RESTORE}"
    )]
    LogGap {
        /// The directory.
        path: PathBuf,
        /// The last purged log entry.
        purged: u64,
        /// The last applied log entry, or `nothing`.
        applied: String,
    },
    /// openraft did not start.
    #[error("data directory {path}: the Raft group does not start: {reason}")]
    Raft {
        /// The directory.
        path: PathBuf,
        /// openraft's error message.
        reason: String,
    },
}

impl OpenError {
    /// Replaces this error with a clear one if its cause is a full disk under the data directory
    /// `path`. Searches the message, because RocksDB and openraft pass the system's error on only
    /// as text. The original message may also give the wrong advice.
    pub(super) fn or_full_disk(self, path: PathBuf) -> Self {
        let message = self.to_string();
        let mut causes = [Errno::NOSPC, Errno::DQUOT].into_iter().map(|errno| {
            let mut cause = io::Error::from(errno).to_string();
            cause.truncate(cause.find(" (os error").unwrap_or(cause.len()));
            cause
        });
        let Some(cause) = causes.find(|cause| message.contains(cause)) else {
            return self;
        };
        let free = Space::of(&path).map_or(0, |space| space.free);
        let what = format!(
            "the disk is full ({cause}; {free} bytes are free); enlarge it or remove other files, \
             and delete nothing in this directory"
        );
        let source = io::Error::new(io::ErrorKind::StorageFull, what);
        Self::Store { path, source }
    }
}
