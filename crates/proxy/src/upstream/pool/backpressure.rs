//! Tracks the uploads that wait for flow control on one connection. They may have used up the
//! connection's window, which blocks all other requests, so the pool avoids such a connection
//! (`connection_pool/uploads.rs`).

use std::{
    future::poll_fn,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::time::Instant;

/// How long uploads must wait without progress to count as stalled. It exceeds a round trip, so
/// that an upload that the upstream is reading does not count.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    waiting: AtomicUsize,
    /// When the first upload began to wait, or when a waiting upload last got capacity.
    since: Mutex<Option<Instant>>,
}

struct Waiting<'a>(&'a Backpressure);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

impl Backpressure {
    /// Polls `capacity` until it is ready, and counts an upload as waiting meanwhile.
    pub(crate) async fn during<T>(
        &self,
        mut capacity: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> T {
        if let Poll::Ready(granted) = poll_fn(|cx| Poll::Ready(capacity(cx))).await {
            return granted;
        }
        let _waiting = self.begin_wait();
        let granted = poll_fn(capacity).await;
        *lock(&self.since) = Some(Instant::now());
        granted
    }

    fn begin_wait(&self) -> Waiting<'_> {
        let mut since = lock(&self.since);
        if self.waiting.fetch_add(1, Relaxed) == 0 {
            *since = Some(Instant::now());
        }
        Waiting(self)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_blocked() && lock(&self.since).is_some_and(|since| since.elapsed() >= STALLED_AFTER)
    }
}
