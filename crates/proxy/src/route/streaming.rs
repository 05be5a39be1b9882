//! Remembers that a method without descriptors has answered with a stream, so that its calls are forwarded.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use ferry_layers::{clock::now, lock::lock};

/// A unary reply that stalls looks the same, so the finding lapses.
const HOLDS: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Streaming(Mutex<Option<Instant>>);

impl Streaming {
    pub(crate) fn was_seen(&self) -> bool {
        lock(&self.0).is_some_and(|until| now() < until)
    }

    pub(crate) fn on_seen(&self, method: &str) {
        if lock(&self.0).replace(now() + HOLDS).is_none() {
            tracing::warn!(
                method,
                "the method seems to stream, so its calls are forwarded; take it out of the policy, or add its descriptors"
            );
        }
    }
}
