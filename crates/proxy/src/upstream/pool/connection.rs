//! One HTTP/2 connection to an upstream.
//!
//! The tasks of the callers write their calls into the connection's state machine and read
//! their answers out of it themselves; the connection's own task only moves bytes. So
//! everything that calls write in one turn of the scheduler leaves with one write
//! (`transport/write_buffer.rs`), and no call costs a task of its own.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
};

use bytes::Bytes;
use ferry_base::transport::{FlushAfterPoll, ReadAhead, Stream, WriteBuffered};
use h2::{
    Ping, PingPong,
    client::{Builder, Connection as H2Connection, SendRequest},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

use super::{
    keep_alive::KeepAlive,
    recent_calls::{Began, RecentCalls},
    reset_pacing::ResetPacer,
};

type Socket = ReadAhead<Box<dyn Stream>>;

/// The most unread bytes of one reply. A burst of small messages never waits for a
/// WINDOW_UPDATE, and a caller that reads slowly holds no more than this.
const STREAM_WINDOW: u32 = 256 << 10;
/// The most unread bytes of all replies together. Each slow reader takes up a stream's window
/// of it, so it has to be many times that, or a few slow readers would hold up everybody.
///
/// The same figure bounds small unread messages, which count with their overhead here. With
/// less, the connection would be closed over the first messages of ten thousand streams.
const CONNECTION_WINDOW: u32 = 64 << 20;
/// With this many calls, another connection is made: even if nobody reads their replies, part
/// of this connection's window is left to other calls.
const ROOM: usize = (CONNECTION_WINDOW / STREAM_WINDOW) as usize * 3 / 4;
/// The most bytes of one reply's headers or trailers.
const HEADER_BYTES: u32 = 256 << 10;
/// How many abandoned calls are remembered, for five seconds, to ignore what still arrives for
/// them. For any older ones, each such frame is answered with a reset, and HTTP/2 implementations
/// count those.
const LEFT_REMEMBERED: usize = 10_000;
/// In how many parts the answer to a PING is waited for. If this process stands still, one part
/// is over at once, and in the next one it reads the answer that has come meanwhile.
const PING_WAITS: u32 = 4;
/// How many calls may be open at once until the upstream has stated its own limit.
const FIRST_STREAMS: usize = 100;

/// A connection that takes calls until it is closed.
#[derive(Debug)]
pub(crate) struct Connection {
    calls: SendRequest<Bytes>,
    pub(crate) reset_pacer: ResetPacer,
    carried: Arc<AtomicUsize>,
    /// Whether it has carried a call since this was last checked.
    used: AtomicBool,
    closed: Arc<AtomicBool>,
}

/// The calls under way on all connections of a pool.
#[derive(Debug, Default)]
pub(crate) struct CallCount {
    /// Those of them that have no answer yet.
    pub(super) unanswered: RecentCalls,
    /// Notified when a call has ended, for a call that waits for room.
    pub(super) freed: Notify,
}

/// Represents one call under way, in the counts of its connection and its pool.
#[derive(Debug)]
pub(crate) struct CallGuard {
    connection: Arc<AtomicUsize>,
    pool: Arc<CallCount>,
    /// `None` once its answer has begun, or its caller has waited in vain.
    unanswered: Option<Began>,
}

impl CallGuard {
    /// The call's answer has begun. It may go on for weeks and say nothing, so it no longer
    /// keeps other calls away from the pool.
    pub(super) fn on_answer(&mut self) {
        if let Some(began) = self.unanswered.take() {
            self.pool.unanswered.end(began);
        }
    }

    /// Its caller has waited in vain. It goes on counting for some seconds, or an upstream that
    /// answers nobody would have the fewest calls again as soon as their callers leave.
    pub(super) fn on_left(&mut self) {
        self.unanswered = None;
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.connection.fetch_sub(1, Ordering::Relaxed);
        self.on_answer();
        self.pool.freed.notify_one();
    }
}

impl Connection {
    /// Speaks HTTP/2 over `socket`. The connection counts as made once the upstream has
    /// answered a ping. `ended` is called when it is lost.
    ///
    /// # Errors
    /// Why there is no connection, in words for an operator.
    pub(super) async fn open(
        socket: Box<dyn Stream>,
        keep_alive: Option<Arc<KeepAlive>>,
        ended: impl FnOnce() + Send + 'static,
    ) -> Result<Self, String> {
        let socket = WriteBuffered::new(ReadAhead::new(socket));
        let handshake = Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(HEADER_BYTES)
            .data_frame_budget(CONNECTION_WINDOW as usize)
            .max_concurrent_reset_streams(LEFT_REMEMBERED)
            // Otherwise frames that came too late, counted over the connection's whole life,
            // would end it.
            .max_local_error_reset_streams(None)
            .initial_max_send_streams(FIRST_STREAMS)
            .enable_push(false)
            .handshake(socket.share());
        let (calls, mut connection) = handshake.await.map_err(no_http2)?;
        let mut pings = connection.ping_pong().expect("it is taken once");
        let mut driven = socket.flush_after_poll(connection);
        {
            let mut first = std::pin::pin!(pings.ping(Ping::opaque()));
            poll_fn(|cx| match Pin::new(&mut driven).poll(cx) {
                Poll::Ready(Err(error)) => Poll::Ready(Err(no_http2(error))),
                Poll::Ready(Ok(())) => Poll::Ready(Err(CLOSED_AT_ONCE.to_owned())),
                Poll::Pending => first.as_mut().poll(cx).map_ok(|_| ()).map_err(no_http2),
            })
            .await?;
        }
        let closed = Arc::<AtomicBool>::default();
        let (told, carried) = (Arc::clone(&closed), Arc::<AtomicUsize>::default());
        let carries = Arc::clone(&carried);
        tokio::spawn(async move {
            drive(driven, pings, keep_alive, &carries).await;
            told.store(true, Ordering::Release);
            ended();
        });
        Ok(Self {
            calls,
            reset_pacer: ResetPacer::default(),
            carried,
            used: AtomicBool::new(true),
            closed,
        })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Stops giving it calls, because the upstream has said that it goes away. Returns whether
    /// that is news.
    pub(super) fn close(&self) -> bool {
        !self.closed.swap(true, Ordering::AcqRel)
    }

    pub(super) fn carried(&self) -> usize {
        self.carried.load(Ordering::Relaxed)
    }

    /// Whether it has carried a call since this was last asked, or was made since then.
    pub(super) fn was_used(&self) -> bool {
        let carries = self.carried() > 0;
        self.used.swap(carries, Ordering::Relaxed) || carries
    }

    /// Whether another call could start without waiting for one to end, or for a reply to be
    /// read.
    pub(super) fn has_room(&self) -> bool {
        self.carried() < ROOM && self.has_stream()
    }

    /// Whether the upstream takes another call before one ends. Its own limit is known by now:
    /// it came before the answer to the first ping.
    pub(super) fn has_stream(&self) -> bool {
        self.carried() < self.streams()
    }

    fn streams(&self) -> usize {
        self.calls.current_max_send_streams().max(1)
    }

    /// The handle that writes a call into the connection, and the call's place in the count.
    ///
    /// `None` if other calls have taken the last place: the call would wait inside the
    /// connection, where no other connection could take it over.
    pub(crate) fn take(&self, pool: &Arc<CallCount>) -> Option<(SendRequest<Bytes>, CallGuard)> {
        let (before, carried) = self.carry(pool);
        (before < self.streams()).then(|| (self.calls.clone(), carried))
    }

    /// The same, even if there is no place left.
    #[cfg(test)]
    pub(super) fn take_anyway(&self, pool: &Arc<CallCount>) -> (SendRequest<Bytes>, CallGuard) {
        (self.calls.clone(), self.carry(pool).1)
    }

    /// Counts one more call, and returns how many there were before it.
    fn carry(&self, pool: &Arc<CallCount>) -> (usize, CallGuard) {
        self.used.store(true, Ordering::Relaxed);
        let (connection, pool) = (Arc::clone(&self.carried), Arc::clone(pool));
        let before = connection.fetch_add(1, Ordering::Relaxed);
        let guard = CallGuard {
            connection,
            unanswered: Some(pool.unanswered.begin()),
            pool,
        };
        (before, guard)
    }
}

/// Load balancers do this while they have nobody to pass a connection to.
const CLOSED_AT_ONCE: &str =
    "the peer closed the connection immediately; check the service behind that address";

/// The error may be HTTP/2's own, the socket's, or an alert of TLS.
fn no_http2(error: h2::Error) -> String {
    format!("no HTTP/2: {error}")
}

/// Moves the connection's bytes until it ends or no longer answers pings. It is pinged only
/// while it `carries` calls, since a server may treat other pings as abuse.
async fn drive(
    mut driven: FlushAfterPoll<H2Connection<WriteBuffered<Socket>, Bytes>, Socket>,
    mut pings: PingPong,
    keep_alive: Option<Arc<KeepAlive>>,
    carries: &AtomicUsize,
) {
    let Some(keep_alive) = keep_alive else {
        ended(&driven.await);
        return;
    };
    // The time after which the last ping was sent.
    let mut patience = keep_alive.time();
    let silence = async {
        let mut next = Instant::now() + patience;
        loop {
            sleep_until(next).await;
            // Another connection may have been closed for its pings meanwhile.
            let before = std::mem::replace(&mut patience, keep_alive.time());
            if carries.load(Ordering::Relaxed) == 0 || patience > before {
                next = Instant::now() + patience;
                continue;
            }
            let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
            let mut more_waits = 1..PING_WAITS;
            let answered = loop {
                match timeout(patience / PING_WAITS, &mut pong).await {
                    Err(_) if more_waits.next().is_some() => {}
                    answered => break answered,
                }
            };
            match answered {
                Ok(Ok(_)) => next = Instant::now() + patience,
                Ok(Err(_)) => std::future::pending().await,
                Err(_) => return,
            }
        }
    };
    let done = tokio::select! {
        done = &mut driven => Some(done),
        () = silence => None,
    };
    let Some(done) = done else {
        let what = "an upstream connection no longer answers PINGs and is closed";
        return tracing::warn!(?patience, "{what}");
    };
    ended(&done);
    if let Err(error) = done {
        keep_alive.on_closed(patience, &error);
    }
}

fn ended(done: &Result<(), h2::Error>) {
    if let Err(error) = done {
        tracing::debug!(%error, "an upstream connection ended with an error");
    }
}
