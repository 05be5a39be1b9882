//! Decides when a drain ends a forwarded stream that would never end on its own, such as a
//! subscription to events or an idle bidirectional stream.
//!
//! An open stream keeps the process from exiting. If the next process starts only afterwards,
//! nobody is served meanwhile. Silence is the only thing that distinguishes an endless stream from
//! a long reply, so a stream may continue as long as it sends data now and then. After
//! [`IDLE_TIMEOUT`] of silence, the client gets UNAVAILABLE, and its retry reaches the next
//! process.
//!
//! A stream is not ended while the upstream may still be working on an answer: while the reply has
//! fewer messages than the client has sent, or no data since the client's last message.
//!
//! On an inherited socket, a stream that awaits no such answer ends soon after the drain begins,
//! even if it is not silent.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use ferry_wire::frame::HEADER;
use futures_util::{FutureExt, future::BoxFuture};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, combinators::InspectFrame};
use tokio::time::{Sleep, sleep};

use super::health_watch::WatchRequest;
use crate::clients::{ClientConnection, HANDOVER_GRACE};

/// How long a reply may be silent during a drain.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Counts the gRPC messages that have begun in a body, without buffering the body.
#[derive(Debug, Default)]
pub(super) struct MessageCounter {
    count: u32,
    /// The number of bytes of the current message's header that have arrived.
    header: u8,
    /// The length from the header, as far as it has arrived.
    length: u32,
    /// The number of bytes of the current message's payload that have yet to arrive.
    rest: u32,
}

impl MessageCounter {
    pub(super) const fn count(&self) -> u32 {
        self.count
    }

    /// Returns whether a message has begun but not ended.
    pub(super) const fn is_within_message(&self) -> bool {
        self.header > 0 || self.rest > 0
    }

    /// Advances over the next `bytes` of the body.
    pub(super) fn pass(&mut self, mut bytes: &[u8]) {
        while let [byte, behind @ ..] = bytes {
            if self.rest > 0 {
                let part = bytes.len().min(self.rest as usize);
                self.rest -= part as u32; // `part` is at most `rest`
                bytes = &bytes[part..];
                continue;
            }
            // The fast path: nearly every header arrives in one piece.
            if self.header == 0
                && let Some(([_flag, length @ ..], message)) = bytes.split_first_chunk::<HEADER>()
            {
                self.count = self.count.saturating_add(1);
                self.rest = u32::from_be_bytes(*length);
                bytes = message;
                continue;
            }
            self.count = self.count.saturating_add((self.header == 0).into());
            self.header += 1;
            // The header's first byte is the compression flag. The four length bytes shift it out
            // again.
            self.length = (self.length << 8) | u32::from(*byte);
            if usize::from(self.header) == HEADER {
                (self.header, self.rest) = (0, self.length);
            }
            bytes = behind;
        }
    }
}

/// Tracks whether the client's messages have been answered. `sent` is their number so far, and
/// `answered` is their number when the reply last had data.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    sent: Arc<AtomicU32>,
    answered: u32,
}

impl Unanswered {
    /// Wraps a request's `body` so that its messages are counted, and copied to a health `watch` if
    /// there is one.
    pub(super) fn count<B>(
        &self,
        body: B,
        watch: Option<Arc<WatchRequest>>,
    ) -> InspectFrame<B, impl FnMut(&Frame<Bytes>) + use<B>>
    where
        B: Body<Data = Bytes>,
    {
        let (sent, mut messages) = (Arc::clone(&self.sent), MessageCounter::default());
        body.inspect_frame(move |frame| {
            if let Some(part) = frame.data_ref() {
                if let Some(watch) = &watch {
                    watch.record(part);
                }
                messages.pass(part);
                sent.store(messages.count, Ordering::Relaxed);
            }
        })
    }

    /// Records that the reply has delivered data.
    pub(super) fn on_reply(&mut self) {
        self.answered = self.sent.load(Ordering::Relaxed);
    }

    /// Returns whether the upstream may still be working on an answer, given the messages of the
    /// `reply` so far. Even a call without request messages expects one answer.
    pub(super) fn is_pending(&self, reply: &MessageCounter) -> bool {
        let sent = self.sent.load(Ordering::Relaxed);
        reply.count < sent.max(1) || self.answered < sent
    }
}

/// The state of one reply's idle timeout.
pub(super) enum IdleStream {
    /// The reply has not had to wait yet. Most replies arrive at once, and stay in this state.
    Active(Arc<ClientConnection>),
    /// The reply may be silent until the future reports a drain. The flag says whether the socket
    /// is inherited.
    UntilDrain(BoxFuture<'static, ()>, bool),
    /// A drain on an inherited socket has begun. The timer starts between two messages, and data
    /// does not reset it. It leaves a unary reply enough time for its status.
    HandingOver(Option<Pin<Box<Sleep>>>),
    /// A drain has begun. The timer runs while the reply is silent, and data resets it to `None`.
    Timed(Option<Pin<Box<Sleep>>>),
}

impl IdleStream {
    /// Records that the reply has delivered data.
    pub(super) fn on_data(&mut self) {
        if let Self::Timed(rest) = self {
            *rest = None;
        }
    }

    /// Resolves when the stream should be ended for a drain. Poll it while the reply has no data.
    pub(super) fn poll_timeout(
        &mut self,
        cx: &mut Context<'_>,
        reply: &MessageCounter,
    ) -> Poll<()> {
        loop {
            match self {
                Self::Active(from) => {
                    *self =
                        Self::UntilDrain(from.drain_begins().boxed(), from.clients().is_inherited())
                }
                Self::UntilDrain(drain, is_inherited) => {
                    ready!(drain.poll_unpin(cx));
                    *self = if *is_inherited {
                        Self::HandingOver(None)
                    } else {
                        Self::Timed(None)
                    };
                }
                Self::HandingOver(_) if reply.is_within_message() => return Poll::Pending,
                Self::HandingOver(rest) => {
                    let rest = rest.get_or_insert_with(|| Box::pin(sleep(HANDOVER_GRACE)));
                    return rest.as_mut().poll(cx);
                }
                Self::Timed(rest) => {
                    let rest = rest.get_or_insert_with(|| Box::pin(sleep(IDLE_TIMEOUT)));
                    return rest.as_mut().poll(cx);
                }
            }
        }
    }
}

impl fmt::Debug for IdleStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdleStream").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use ferry_wire::frame::framed;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn messages_are_counted_however_their_bytes_are_cut() {
        let messages = [&b""[..], b"x", &[1; 700], b""].map(framed);
        let bytes = messages.concat();
        for cut in 1..bytes.len() {
            let mut counted = MessageCounter::default();
            bytes.chunks(cut).for_each(|part| counted.pass(part));
            assert_eq!(counted.count(), 4, "cut at each {cut}");
        }
    }

    #[test]
    fn a_question_is_open_until_there_are_as_many_answers() {
        let (mut unanswered, mut reply) = (Unanswered::default(), MessageCounter::default());
        assert!(unanswered.is_pending(&reply), "the call asks");
        unanswered.sent.store(2, Ordering::Relaxed);
        for is_pending in [true, false] {
            reply.pass(&framed(b"done"));
            unanswered.on_reply();
            assert_eq!(unanswered.is_pending(&reply), is_pending);
        }
        // Many answers to one message do not answer the next message.
        (0..10).for_each(|_| reply.pass(&framed(b"more")));
        unanswered.on_reply();
        unanswered.sent.store(3, Ordering::Relaxed);
        assert!(unanswered.is_pending(&reply));
    }

    async fn ends_within(idle: &mut IdleStream, silence: Duration) -> bool {
        let end = poll_fn(|cx| idle.poll_timeout(cx, &MessageCounter::default()));
        timeout(silence, end).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_reply_that_goes_on_outlives_the_beginning_of_a_drain_and_a_silent_one_does_not() {
        let (drain, from) = ClientConnection::before_a_drain();
        let mut idle = IdleStream::Active(from);
        assert!(
            !ends_within(&mut idle, 100 * IDLE_TIMEOUT).await,
            "nobody drains"
        );
        drain.send_replace(true);
        for _ in 0..20 {
            assert!(!ends_within(&mut idle, IDLE_TIMEOUT * 2 / 3).await);
            idle.on_data();
        }
        assert!(ends_within(&mut idle, IDLE_TIMEOUT * 4 / 3).await);
    }
}
