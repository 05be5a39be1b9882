//! Guards a request message that has arrived only in part, whether the dispatcher or a local
//! service buffers it. The buffered bytes count towards `guards.max_unfinished_bytes`, and the rest
//! must arrive within `guards.message_timeout`.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use ferry_base::telemetry::Refusal;
use ferry_layers::internal::now;
use http::HeaderMap;
use tokio::time::{Sleep, sleep_until};
use tonic::Status;

use super::{ClientConnection, Unfinished};
use crate::call::status;

/// The guard for one call whose message is incomplete.
#[derive(Debug)]
pub(crate) struct IncompleteMessage {
    /// The size of the call's headers in bytes. They are held as long as the message is.
    head: usize,
    from: Arc<ClientConnection>,
    held: Unfinished,
    /// The caller's deadline.
    deadline: Option<Instant>,
    timeout: Pin<Box<Sleep>>,
}

impl IncompleteMessage {
    /// Starts the wait for the rest of the message. `head` is the size of the call's headers in
    /// bytes, and `deadline` is the caller's deadline.
    pub(crate) fn new(
        from: &Arc<ClientConnection>,
        head: usize,
        deadline: Option<Instant>,
    ) -> Self {
        let timeout = tokio::time::Instant::now() + from.guards().message_timeout;
        let given_up = deadline.map(Into::into);
        let until = given_up.map_or(timeout, |given_up| timeout.min(given_up));
        Self {
            head,
            from: Arc::clone(from),
            held: Unfinished::new(Arc::clone(from)),
            deadline,
            timeout: Box::pin(sleep_until(until)),
        }
    }

    /// Resolves to the status with which to fail the call, once it holds too much memory or its
    /// time is up. `body` is the number of body bytes received so far.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, body: usize) -> Poll<Status> {
        if !self.held.grow_to(self.head + body) {
            self.from.refuse(Refusal::UnfinishedBytes);
            return Poll::Ready(status::too_many_unfinished());
        }
        if let Some(status) = self.from.memory_refusal(body) {
            return Poll::Ready(status);
        }
        ready!(self.timeout.as_mut().poll(cx));
        if self.deadline.is_none_or(|at| at > now()) {
            self.from.refuse(Refusal::MessageTimeout);
        }
        Poll::Ready(status::message_timeout())
    }
}

/// Returns the total length of the names and values in `headers`.
pub(crate) fn header_bytes(headers: &HeaderMap) -> usize {
    let sizes = headers.iter();
    let sizes = sizes.map(|(name, value)| name.as_str().len() + value.len());
    sizes.sum()
}
