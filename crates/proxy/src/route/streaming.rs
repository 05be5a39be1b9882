//! Remembers that a method without descriptors has answered with a stream. The dispatcher then
//! forwards the method's calls instead of merging them.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use ferry_layers::internal::{lock, now};

/// How long the method counts as streaming. The finding expires, because a stalled unary reply
/// looks like a stream.
const HOLDS: Duration = Duration::from_secs(60);

/// The time until which one method counts as streaming, if it was ever seen to stream.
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
