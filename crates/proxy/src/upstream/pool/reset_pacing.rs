//! Resets calls whose callers left before the upstream can have looked at them.
//!
//! To an upstream, a stream that is reset as soon as it is opened looks like an attack
//! (HTTP/2 Rapid Reset): after a few of them in a row many HTTP/2 implementations close the
//! connection, and with it the calls of everybody else. A single client that opens many calls
//! and hangs up would do that to all the traffic that ferry carries.
//!
//! So a call that its caller abandons this early stays open upstream for a moment, and
//! the resets of such calls are spaced out. Until its reset the call still counts as
//! under way, because it occupies one of the streams that the upstream allows.

use std::{
    future::Future,
    pin::Pin,
    sync::Mutex,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use ferry_layers::lock::lock;
use h2::{
    RecvStream,
    client::{ResponseFuture, SendRequest},
};
use http::Response;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

use super::connection::{CallGuard, Connection};

/// The upstream has looked at a call older than this, so it is reset at once.
const YOUNG: Duration = Duration::from_millis(50);
/// The time between two resets of young calls.
const RESET_INTERVAL: Duration = Duration::from_millis(1);
/// No abandoned call is kept open longer than this; one whose turn would come later is
/// reset at once.
const MAX_DELAY: Duration = Duration::from_secs(5);

/// When the next young call of a connection may be reset.
#[derive(Debug, Default)]
pub(crate) struct ResetPacer(Mutex<Option<Instant>>);

impl ResetPacer {
    /// When a call that was sent at `sent` and abandoned at `now` may be reset; `None`
    /// means at once.
    pub(crate) fn reset_at(&self, sent: Instant, now: Instant) -> Option<Instant> {
        let old = sent + YOUNG;
        if old <= now {
            return None;
        }
        let mut next = lock(&self.0);
        let reset_at = next.map_or(old, |next| next.max(old));
        if reset_at > now + MAX_DELAY {
            return None;
        }
        *next = Some(reset_at + RESET_INTERVAL);
        Some(reset_at)
    }
}

/// Waits for an upstream's answer. If it is dropped before the answer comes, the stream
/// is reset when its turn comes.
pub(crate) struct PendingAnswer<'a> {
    waiting: Option<Waiting>,
    sent: Instant,
    connection: &'a Connection,
}

struct Waiting {
    answer: ResponseFuture,
    /// The handle that wrote the call into the HTTP/2 connection.
    calls: SendRequest<Bytes>,
    carried: CallGuard,
}

impl<'a> PendingAnswer<'a> {
    pub(crate) fn new(
        answer: ResponseFuture,
        (calls, carried): (SendRequest<Bytes>, CallGuard),
        sent: Instant,
        connection: &'a Connection,
    ) -> Self {
        Self {
            waiting: Some(Waiting {
                answer,
                calls,
                carried,
            }),
            sent,
            connection,
        }
    }
}

impl Future for PendingAnswer<'_> {
    type Output = Result<(Response<RecvStream>, CallGuard), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let waiting = self.waiting.as_mut().expect("an answer comes once");
        let answer = ready!(Pin::new(&mut waiting.answer).poll(cx));
        let Waiting { mut carried, .. } = self.waiting.take().expect("it was there just now");
        carried.on_answer();
        Poll::Ready(answer.map(|response| (response, carried)))
    }
}

impl Waiting {
    /// Whether the stream still waits for another one to end, so that the upstream has
    /// not heard of it.
    fn is_unopened(&mut self) -> bool {
        let mut nobody = Context::from_waker(Waker::noop());
        self.calls.poll_ready(&mut nobody).is_pending()
    }
}

impl Drop for PendingAnswer<'_> {
    fn drop(&mut self) {
        let Some(mut waiting) = self.waiting.take() else {
            return;
        };
        if waiting.is_unopened() {
            return;
        }
        if self.sent.elapsed() >= YOUNG {
            waiting.carried.on_left();
        }
        let reset_at = self
            .connection
            .reset_pacer
            .reset_at(self.sent, Instant::now());
        if let (Some(reset_at), Ok(runtime)) = (reset_at, Handle::try_current()) {
            runtime.spawn(async move {
                sleep_until(reset_at).await;
                drop(waiting);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::Arc};

    use http::Request;
    use tokio::{io::duplex, task::yield_now};

    use super::{super::connection::CallCount, *};

    /// A connection to an upstream that answers nothing and takes `streams` calls at
    /// once.
    async fn connection(streams: u32) -> Connection {
        let (near, far) = duplex(1 << 16);
        tokio::spawn(async move {
            let mut server = h2::server::Builder::new();
            server.max_concurrent_streams(streams);
            let server = server.handshake::<_, Bytes>(far).await;
            let mut server = server.expect("ferry speaks HTTP/2");
            let mut open = Vec::new();
            while let Some(Ok(came)) = server.accept().await {
                open.push(came);
            }
            pending::<()>().await;
        });
        let connection = Connection::open(Box::new(near), None, || {}).await;
        connection.expect("it answers a ping")
    }

    /// Makes a call that counts as sent later than now, and lets it reach the upstream.
    async fn call<'a>(
        connection: &'a Connection,
        call_count: &Arc<CallCount>,
    ) -> PendingAnswer<'a> {
        let (mut calls, carried) = connection.take_anyway(call_count);
        let request = Request::post("http://upstream/s.S/Ask").body(());
        let sent = calls.send_request(request.expect("a request"), true);
        let (answer, _) = sent.expect("the connection is open");
        let later = Instant::now() + MAX_DELAY / 2;
        let mut awaited = PendingAnswer::new(answer, (calls, carried), later, connection);
        for _ in 0..100 {
            yield_now().await;
        }
        assert!(futures_util::poll!(&mut awaited).is_pending());
        awaited
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_is_left_young_counts_until_its_stream_is_reset() {
        let (connection, call_count) = (connection(2).await, Arc::default());
        let calls = [
            call(&connection, &call_count).await,
            call(&connection, &call_count).await,
        ];
        drop(calls);
        assert_eq!(connection.carried(), 2);
        assert!(!connection.has_room(), "both streams are open upstream");
        tokio::time::sleep(MAX_DELAY).await;
        assert_eq!(
            (connection.carried(), call_count.unanswered.count()),
            (0, 0)
        );
        assert!(connection.has_room());
    }

    #[tokio::test(start_paused = true)]
    async fn an_upstream_that_answers_nobody_does_not_have_the_fewest_calls_once_they_are_left() {
        let (connection, call_count) = (connection(2).await, Arc::default());
        let left = call(&connection, &call_count).await;
        tokio::time::sleep(MAX_DELAY / 2 + YOUNG).await;
        drop(left);
        assert_eq!(connection.carried(), 0);
        assert_eq!(call_count.unanswered.count(), 1);
        tokio::time::sleep(2 * MAX_DELAY).await;
        assert_eq!(call_count.unanswered.count(), 0, "not for ever");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_the_upstream_has_not_heard_of_is_let_go_of_at_once() {
        let (connection, call_count) = (connection(1).await, Arc::default());
        let _first = call(&connection, &call_count).await;
        let second = call(&connection, &call_count).await;
        assert_eq!(connection.carried(), 2);
        drop(second);
        assert_eq!(connection.carried(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn young_calls_are_reset_one_after_the_other_and_old_ones_at_once() {
        let (reset_pacer, now) = (ResetPacer::default(), Instant::now());
        let turns: Vec<_> = (0..100).map(|_| reset_pacer.reset_at(now, now)).collect();
        for (place, reset_at) in (0..).zip(turns) {
            assert_eq!(reset_at, Some(now + YOUNG + place * RESET_INTERVAL));
        }
        assert_eq!(reset_pacer.reset_at(now, now + YOUNG), None);
    }

    #[tokio::test(start_paused = true)]
    async fn no_call_is_kept_for_long_after_it_was_left() {
        let (reset_pacer, now) = (ResetPacer::default(), Instant::now());
        let kept = (0..20_000).filter_map(|_| reset_pacer.reset_at(now, now));
        assert!(kept.max().expect("some are") <= now + MAX_DELAY);
        assert_eq!(reset_pacer.reset_at(now, now), None, "it is reset at once");
    }
}
