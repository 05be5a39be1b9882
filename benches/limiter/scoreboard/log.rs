//! Models an upstream with a group commit whose sync also writes the entries, so all requests of
//! one sync finish together. `fleet` uses it if the upstream has `log` set.

use std::mem;

use super::server::Request;

/// The requests that wait for a sync or are in the current one, each with its request number.
#[derive(Debug, Default)]
pub(super) struct Log {
    waiting: Vec<(usize, Request)>,
    syncing: Vec<(usize, Request)>,
}

impl Log {
    pub(super) fn push(&mut self, number: usize, request: Request) {
        self.waiting.push((number, request));
    }

    /// Starts a sync of all waiting requests, and returns its duration in seconds. Returns `None`
    /// if a sync is running or no request waits.
    pub(super) fn start_sync(&mut self) -> Option<f64> {
        if !self.syncing.is_empty() {
            return None;
        }
        mem::swap(&mut self.syncing, &mut self.waiting);
        let (_, first) = self.syncing.first()?;
        let entries = self.syncing.iter().map(|(_, request)| request.variable);
        Some(first.fixed + entries.sum::<f64>())
    }

    pub(super) fn end_sync(&mut self) -> Vec<(usize, Request)> {
        mem::take(&mut self.syncing)
    }
}
