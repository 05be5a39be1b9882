//! Resets the streams of abandoned calls, at a rate that the upstream does not mistake for an
//! attack.
//!
//! A server closes the connection if many streams are reset before it has accepted them (HTTP/2
//! Rapid Reset); tonic does so after 20. A short pause of the server, during which callers give up,
//! is enough to cause that. It would fail the calls of all clients that share ferry's connection.
//!
//! So only a few streams are reset immediately. The others stay open until the upstream has
//! acknowledged a SETTINGS frame that was sent after them, which proves that it has read them.
//! Calls hand their streams to [`Resets`], and the connection's driver polls the [`Barrier`].
//!
//! Apache Traffic Server closes a connection after 14 SETTINGS frames in a minute, so a steady flow
//! of abandoned calls can still exceed its limit.

use std::{
    future::Future,
    pin::Pin,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use h2::{RecvStream, client::ResponseFuture};
use http::Response;
use tokio::{
    sync::mpsc,
    time::{Instant, Sleep, sleep},
};

use super::connection::CallGuard;

/// How many streams may be reset immediately. The allowance is refilled each time the `Barrier`
/// releases its streams.
const AT_ONCE: u32 = 8;
/// How long the upstream gets to accept the streams that it has read. Also, if a caller leaves
/// within this time after sending, its call does not count against the upstream as unanswered.
const TAKE_UP: Duration = Duration::from_millis(50);

/// The handles of a stream. Dropping them resets the stream.
type Abandoned = Box<dyn Send>;

/// Takes the streams of one connection's abandoned calls, and resets or delays each.
#[derive(Debug)]
pub(crate) struct Resets {
    /// How many more streams may be reset immediately.
    at_once: AtomicU32,
    held: mpsc::UnboundedSender<Abandoned>,
}

/// Holds abandoned streams until they may be reset.
pub(super) struct Barrier {
    next: mpsc::UnboundedReceiver<Abandoned>,
    held: Vec<Abandoned>,
    awaits: Awaited,
}

/// The event that a `Barrier` is waiting for.
enum Awaited {
    /// An abandoned call, or the chance to send SETTINGS for it.
    Call,
    /// The acknowledgement of the SETTINGS frame with this number.
    Acknowledgement(u64),
    /// The end of the `TAKE_UP` delay after the acknowledgement.
    TakeUp(Pin<Box<Sleep>>),
}

impl Resets {
    pub(super) fn new() -> (Self, Barrier) {
        let (held, next) = mpsc::unbounded_channel();
        let at_once = AtomicU32::new(AT_ONCE);
        let barrier = Barrier {
            next,
            held: Vec::new(),
            awaits: Awaited::Call,
        };
        (Self { at_once, held }, barrier)
    }

    /// Resets `stream` by dropping it: immediately if the allowance permits, or else when the
    /// `Barrier` releases it.
    pub(crate) fn reset(&self, stream: impl Send + 'static) {
        let taken = self
            .at_once
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        if taken.is_err() {
            // Sending fails only if the connection is gone. The stream can then be dropped at once.
            let _ = self.held.send(Box::new(stream));
        }
    }
}

impl Barrier {
    /// Advances the barrier, and resets the held streams when their wait is over.
    ///
    /// `acks` is the number of SETTINGS frames that the upstream has acknowledged. `ask` queues
    /// another frame and returns its number, or returns `None` if the last one is still
    /// unacknowledged.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        resets: &Resets,
        acks: u64,
        ask: impl FnOnce() -> Option<u64>,
    ) {
        if matches!(self.awaits, Awaited::Acknowledgement(number) if acks >= number) {
            self.awaits = Awaited::TakeUp(Box::pin(sleep(TAKE_UP)));
        }
        if let Awaited::TakeUp(time) = &mut self.awaits
            && time.as_mut().poll(cx).is_ready()
        {
            (self.held, self.awaits) = (Vec::new(), Awaited::Call);
            resets.at_once.store(AT_ONCE, Relaxed);
        }
        if matches!(self.awaits, Awaited::Call) {
            while let Poll::Ready(1..) = self.next.poll_recv_many(cx, &mut self.held, usize::MAX) {}
            if !self.held.is_empty()
                && let Some(number) = ask()
            {
                self.awaits = Awaited::Acknowledgement(number);
                cx.waker().wake_by_ref();
            }
        }
    }
}

/// A future for an upstream's response headers. If it is dropped early, the call still counts as
/// open until its stream is reset, because that stream counts towards the upstream's limit.
pub(crate) struct PendingAnswer {
    waiting: Option<(ResponseFuture, CallGuard)>,
    sent: Instant,
}

impl PendingAnswer {
    pub(crate) fn new(answer: ResponseFuture, carried: CallGuard) -> Self {
        Self {
            waiting: Some((answer, carried)),
            sent: Instant::now(),
        }
    }
}

impl Future for PendingAnswer {
    type Output = Result<(Response<RecvStream>, CallGuard), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (answer, _) = self.waiting.as_mut().expect("an answer comes once");
        let answer = ready!(Pin::new(answer).poll(cx));
        let (_, mut carried) = self.waiting.take().expect("it was there just now");
        carried.on_answer();
        Poll::Ready(answer.map(|response| (response, carried)))
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        let Some((answer, mut carried)) = self.waiting.take() else {
            return;
        };
        if self.sent.elapsed() >= TAKE_UP {
            carried.on_left();
        }
        let connection = std::sync::Arc::clone(&carried.connection);
        connection.resets.reset((answer, carried));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use http::Request;
    use tokio::{io::duplex, sync::watch, task::JoinHandle};

    use super::{
        super::connection::{CallCount, Connection},
        *,
    };

    /// Returns a connection to a default `h2` server that never responds, a flag that pauses the
    /// server, and the server's task. The task ends if the server closes the connection.
    async fn connection() -> (Connection, watch::Sender<bool>, JoinHandle<()>) {
        let (near, far) = duplex(1 << 20);
        let (pause, mut is_paused) = watch::channel(false);
        let server = tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            let mut open: Vec<(_, h2::server::SendResponse<Bytes>)> = Vec::new();
            loop {
                is_paused.wait_for(|is_paused| !is_paused).await.unwrap();
                tokio::select! {
                    biased;
                    _ = is_paused.changed() => {}
                    came = server.accept() => match came {
                        Some(Ok(came)) => open.push(came),
                        _ => return,
                    },
                }
            }
        });
        let connection = Connection::open(Box::new(near), "stub".into(), None, || {}).await;
        (connection.unwrap(), pause, server)
    }

    fn call(connection: &Connection, count: &Arc<CallCount>) -> PendingAnswer {
        let (mut calls, carried) = connection.take(count).unwrap();
        let request = Request::post("http://upstream/s.S/Ask").body(()).unwrap();
        PendingAnswer::new(calls.send_request(request, true).unwrap().0, carried)
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_leave_while_a_server_pauses_do_not_close_its_connection() {
        let ((connection, pause, server), count) = (connection().await, Arc::default());
        for _ in 0..3 {
            pause.send_replace(true);
            let calls: Vec<_> = (0..200).map(|_| call(&connection, &count)).collect();
            sleep(Duration::from_millis(300)).await;
            drop(calls);
            sleep(Duration::from_secs(15)).await;
            assert_eq!(connection.carried(), 200 - AT_ONCE as usize);
            pause.send_replace(false);
            sleep(2 * TAKE_UP).await;
            assert_eq!(connection.carried(), 0);
            assert!(!server.is_finished() && !connection.is_closed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upstream_that_answers_nobody_does_not_have_the_fewest_calls_once_they_are_left() {
        let ((connection, _pause, _server), count) = (connection().await, Arc::default());
        let left = call(&connection, &count);
        sleep(TAKE_UP).await;
        drop(left);
        assert_eq!((connection.carried(), count.unanswered.count()), (0, 1));
        sleep(Duration::from_secs(10)).await;
        assert_eq!(count.unanswered.count(), 0, "not for ever");
    }
}
