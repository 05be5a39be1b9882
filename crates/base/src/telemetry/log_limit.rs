//! Rate-limits log lines, so that a flood of events yields one line per interval, with their count.
//! The proxy and the store use this for warnings that can recur with every call.

use std::time::Duration;

use tokio::time::Instant;

/// Limits how often one kind of event is logged.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogLimit {
    at: Option<Instant>,
    unlogged: u64,
}

impl LogLimit {
    /// The initial state, as from `default`, for use in constants.
    pub const NEW: Self = Self {
        at: None,
        unlogged: 0,
    };

    /// Counts `many` more events. If a log line is due, returns the number of events since the
    /// previous line. A line is due at the first call, and then at most once per `every`.
    pub fn count(&mut self, many: u64, now: Instant, every: Duration) -> Option<u64> {
        self.unlogged += many;
        if self.at.is_some_and(|at| now - at < every) {
            return None;
        }
        self.at = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}
