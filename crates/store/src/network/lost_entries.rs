//! Detects a peer that has lost log entries which it had acknowledged, for example because its data
//! directory was replaced by an older copy. `raft_network` checks every reply to a heartbeat here.
//!
//! openraft assumes that a peer keeps acknowledged entries. It never resends them, considers the
//! peer caught up, and logs nothing. But each heartbeat names the last entry that the peer
//! acknowledged to this leader, so a peer that lacks the entry replies with a conflict.

use std::{sync::Mutex, time::Duration};

use ferry_base::telemetry::LogLimit;
use ferry_layers::internal::lock;
use openraft::raft::AppendError;
use tokio::time::Instant;

use super::lag_limit::Answer;
use crate::disk::RESTORE;

/// The minimum interval between two reports. The error is repeated because it needs an operator to
/// fix it.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Reports one peer's lost entries, at a limited rate.
#[derive(Default)]
pub(super) struct LostEntries(Mutex<LogLimit>);

impl LostEntries {
    /// Logs an error if `answer`, the reply of `node` to a heartbeat, shows that the node has lost
    /// a log entry.
    pub(super) fn check(&self, group: u32, node: u64, answer: &Answer) {
        let Ok(Err(AppendError::Conflict { log_id: lost, .. })) = answer else {
            return;
        };
        let told = lock(&self.0).count(1, Instant::now(), LOG_EVERY);
        if told.is_none() {
            return;
        }
        tracing::error!(
            group,
            node,
            "node {node} has lost log entry {}, which it had acknowledged, and is sent no more \
             entries; was an older copy of its data directory put back? {RESTORE}",
            lost.index
        );
    }
}
