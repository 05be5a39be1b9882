//! Bounds the health checks that ferry makes for its clients on one connection.
//!
//! Concurrent checks of one service share a call. If they took turns instead, ten checks of 100 ms
//! would need a second, and clients would time out although the server answers each in time.

use std::sync::{Arc, Mutex, Weak};

use ferry_layers::internal::lock;
use tokio::sync::{OnceCell, Semaphore};
use tonic_health::pb::health_check_response::ServingStatus;

/// The most services whose checks are shared at a time. Clients can name any service.
const MAX_SHARED: usize = 16;

type Answer = OnceCell<Option<ServingStatus>>;

/// The open checks of one connection.
#[derive(Debug)]
pub(crate) struct ClientChecks {
    permits: Semaphore,
    /// The services that are being checked, each with the cell for its answer.
    open: Mutex<Vec<(String, Weak<Answer>)>>,
}

impl ClientChecks {
    /// Allows `streams` calls at a time, but at least one.
    pub(crate) fn new(streams: usize) -> Self {
        Self {
            permits: Semaphore::new(streams.clamp(1, Semaphore::MAX_PERMITS)),
            open: Mutex::default(),
        }
    }

    /// Returns whether a further call would have to wait.
    pub(super) fn is_full(&self) -> bool {
        self.permits.available_permits() == 0
    }

    /// Returns the answer to the open check of `service`. Awaits its `own` call instead if there is
    /// no such check, or if that check is abandoned.
    pub(super) async fn share(
        &self,
        service: &str,
        own: impl Future<Output = Option<ServingStatus>>,
    ) -> Option<ServingStatus> {
        let in_turn = async || {
            let _permit = self.permits.acquire().await.ok()?;
            own.await
        };
        *self.answer_for(service).get_or_init(in_turn).await
    }

    fn answer_for(&self, service: &str) -> Arc<Answer> {
        let mut open = lock(&self.open);
        open.retain(|(_, answer)| answer.upgrade().is_some_and(|cell| !cell.initialized()));
        let shared = open.iter().find(|(name, _)| name == service);
        if let Some(answer) = shared.and_then(|(_, answer)| answer.upgrade()) {
            return answer;
        }
        let answer = Arc::default();
        if open.len() < MAX_SHARED {
            open.push((service.to_owned(), Arc::downgrade(&answer)));
        }
        answer
    }
}
