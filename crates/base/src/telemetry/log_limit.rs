//! Condenses a flood of events into one log line now and then, which says how many there were.

use std::time::Duration;

use tokio::time::Instant;

/// Limits how often one kind of event is logged.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogLimit {
    at: Option<Instant>,
    unlogged: u64,
}

impl LogLimit {
    /// One that has counted nothing.
    #[doc(hidden)]
    pub const NEW: Self = Self {
        at: None,
        unlogged: 0,
    };

    /// Counts `many` more events. Returns how many to log now, which is at most once in
    /// `every`.
    pub fn count(&mut self, many: u64, now: Instant, every: Duration) -> Option<u64> {
        self.unlogged += many;
        if self.at.is_some_and(|at| now - at < every) {
            return None;
        }
        self.at = Some(now);
        Some(std::mem::take(&mut self.unlogged))
    }
}
