//! During a drain, ends replies that have no end of their own: events that a client listens
//! to, or a bidirectional stream that it keeps open.
//!
//! While such a reply is open, its process cannot exit, and if the next process starts only
//! then, nobody is served meanwhile. All that tells such a reply from a long one is that it
//! falls silent. So a reply may go on for as long as it says something now and then. Once it
//! has been silent for too long, its client is told to ask again, which leads it to the
//! process that serves next.
//!
//! The upstream may still be at work on an answer if fewer messages have come back than the
//! client has sent, or none since its last one. Then it is waited for.
//!
//! On an inherited socket, a stream ends soon after the drain begins, silent or not.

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
use ferry_layers::wire::frame::HEADER;
use futures_util::{FutureExt, future::BoxFuture};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, combinators::InspectFrame};
use tokio::time::{Sleep, sleep};

use super::health_watch::WatchRequest;
use crate::clients::{ClientConnection, HANDOVER_GRACE};

/// How long a reply may be silent once intake has ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Counts the messages that begin in a body, as its bytes go by.
#[derive(Debug, Default)]
pub(super) struct MessageCounter {
    count: u32,
    /// How many bytes of a message's header have come.
    header: u8,
    /// The length that the header gives, as far as it has come.
    length: u32,
    /// How many bytes of the message itself are still to come.
    rest: u32,
}

impl MessageCounter {
    pub(super) const fn count(&self) -> u32 {
        self.count
    }

    /// Whether a message has begun, and not ended.
    pub(super) const fn is_within_message(&self) -> bool {
        self.header > 0 || self.rest > 0
    }

    pub(super) fn pass(&mut self, mut bytes: &[u8]) {
        while let [byte, behind @ ..] = bytes {
            if self.rest > 0 {
                let part = bytes.len().min(self.rest as usize);
                self.rest -= part as u32; // no more than is left
                bytes = &bytes[part..];
                continue;
            }
            // Nearly every header comes whole.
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
            // The flag comes first, so its bits are shifted out again.
            self.length = (self.length << 8) | u32::from(*byte);
            if usize::from(self.header) == HEADER {
                (self.header, self.rest) = (0, self.length);
            }
            bytes = behind;
        }
    }
}

/// How many messages the client has sent, and how many it had sent when the reply last said
/// something.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    sent: Arc<AtomicU32>,
    answered: u32,
}

impl Unanswered {
    /// Counts the messages of a request as its `body` goes by, and copies it for a health `watch`.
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

    /// The reply says something.
    pub(super) fn on_reply(&mut self) {
        self.answered = self.sent.load(Ordering::Relaxed);
    }

    /// Whether the upstream may be at work on a message that comes after this `reply`. The
    /// call itself asks for something too.
    pub(super) fn is_pending(&self, reply: &MessageCounter) -> bool {
        let sent = self.sent.load(Ordering::Relaxed);
        reply.count < sent.max(1) || self.answered < sent
    }
}

/// Watches one reply for silence.
pub(super) enum IdleStream {
    /// It has not been silent yet, like most replies, which come at once.
    Active(Arc<ClientConnection>),
    /// It may be silent until the drain begins.
    /// The flag says whether the socket is inherited.
    UntilDrain(BoxFuture<'static, ()>, bool),
    /// It has this much time, counted from the end of a message: a unary reply's status comes sooner.
    HandingOver(Option<Pin<Box<Sleep>>>),
    /// It may be silent for this much longer; `None` if it is not silent.
    Timed(Option<Pin<Box<Sleep>>>),
}

impl IdleStream {
    /// The reply says something.
    pub(super) fn on_data(&mut self) {
        if let Self::Timed(rest) = self {
            *rest = None;
        }
    }

    /// The reply says nothing. Ready once that has lasted too long.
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

    use ferry_layers::wire::frame::framed;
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
        // Many answers to one message are no answer to the next.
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
