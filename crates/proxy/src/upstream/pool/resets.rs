//! Resets the calls whose callers have left, without looking like an attack.
//!
//! A server that finds many streams reset before it has taken them up closes the connection
//! (HTTP/2 Rapid Reset); tonic does after 20. That takes only a short pause of the server while
//! callers give up, and ferry's connection carries everybody's calls.
//!
//! So only a few calls are reset at once. The others stay open until the upstream has acknowledged
//! a SETTINGS frame that was sent after them, which shows that it has read them.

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

/// How many calls are reset at once between two acknowledgements.
const AT_ONCE: u32 = 8;
/// How long the upstream is given to take up the calls that it has read. A caller that leaves
/// sooner after its call has not waited in vain either.
const TAKE_UP: Duration = Duration::from_millis(50);

/// Whatever resets a stream when it is dropped.
type Abandoned = Box<dyn Send>;

/// Where the calls of one connection are given up.
#[derive(Debug)]
pub(crate) struct Resets {
    at_once: AtomicU32,
    held: mpsc::UnboundedSender<Abandoned>,
}

/// Holds abandoned calls until they may be reset.
pub(super) struct Barrier {
    next: mpsc::UnboundedReceiver<Abandoned>,
    held: Vec<Abandoned>,
    awaits: Awaited,
}

enum Awaited {
    Call,
    /// The acknowledgement of the SETTINGS frame with this number.
    Acknowledgement(u64),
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

    /// Drops `stream` as soon as the upstream can bear its reset.
    pub(crate) fn reset(&self, stream: impl Send + 'static) {
        let taken = self
            .at_once
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        if taken.is_err() {
            // Without a connection, there is nothing to wait for.
            let _ = self.held.send(Box::new(stream));
        }
    }
}

impl Barrier {
    /// Goes on, now that `acks` SETTINGS frames are acknowledged. `ask` queues another and returns
    /// its number, unless the last one is still to be acknowledged.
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

/// Waits for an upstream's answer. If it is dropped before that, the call counts as under way
/// until it is reset, because it occupies one of the streams that the upstream allows.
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

    /// A connection to a default `h2` server that answers nothing. It does nothing at all while the
    /// flag is set, and its task ends if it closes the connection.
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
