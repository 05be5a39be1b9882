//! One HTTP/2 connection to an upstream.
//!
//! The tasks of the callers write their calls into the connection's state machine and read
//! their answers out of it themselves; the connection's own task only moves bytes. So
//! everything that calls write in one turn of the scheduler leaves with one write
//! (`transport/write_buffer.rs`), and no call costs a task of its own.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::Poll,
};

use bytes::Bytes;
use ferry_base::transport::{ReadAhead, Stream, WriteBuffered};
use ferry_layers::lock::lock;
use h2::client::{Builder, SendRequest};
use tokio::{sync::Notify, time::Instant};

use super::{
    backpressure::Backpressure,
    driver::Driver,
    keep_alive::KeepAlive,
    recent_calls::{Began, RecentCalls},
    resets::Resets,
};
use crate::{
    connected::Pinned,
    http2::{FrameFilter, Received, Unread, Windows},
    upstream::omitted,
};

/// The most unread bytes of one reply, unless the path needs more (`http2/windows.rs`). A burst of
/// small messages never waits for a WINDOW_UPDATE.
const STREAM_WINDOW: u32 = 256 << 10;
/// The most unread bytes of all replies together. Each slow reader takes up a stream's window
/// of it, so it has to be many times that, or a few slow readers would hold up everybody.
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
/// How many calls may be open at once until the upstream has stated its own limit.
const FIRST_STREAMS: usize = 100;
/// ferry's own calls take at most one in so many of the streams that the upstream allows.
const OWN_SHARE: usize = 10;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// A connection that takes calls until it is closed.
#[derive(Debug)]
pub(crate) struct Connection {
    /// No other connection of this process has the same.
    pub(crate) id: u64,
    calls: SendRequest<Bytes>,
    pub(crate) state: Arc<ConnectionState>,
    /// The paths of the batch methods that have succeeded on it.
    pub(crate) served: Mutex<Vec<String>>,
    /// When the replica behind it was last asked for its descriptors.
    pub(crate) reflected: Mutex<Option<Instant>>,
    pub(crate) omitted: omitted::Answers,
    /// Whether it has carried a call since this was last checked.
    used: AtomicBool,
    /// How many of ferry's own calls are open on it.
    own_calls: AtomicUsize,
    /// When it was made, and the factor of its maximum age, so that a fleet does not reconnect at once.
    made: Instant,
    age_jitter: f64,
}

/// What a connection shares with its task and its calls.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    pub(crate) resets: Resets,
    pub(crate) unread: Unread,
    pub(crate) backpressure: Backpressure,
    pub(super) received: Arc<Mutex<Received>>,
    pub(super) carried: AtomicUsize,
    /// Whether a call has begun since its task last looked.
    pub(super) has_new_call: AtomicBool,
    /// Whether its clients have had more than [`ROOM`] calls on it, which doubles its window.
    pub(super) is_busy: AtomicBool,
    pub(super) clients: Pinned,
    /// Whether unread replies could take its whole window.
    pub(super) is_crowded: AtomicBool,
    /// Why ferry has closed it, if it has.
    pub(super) closed_for: OnceLock<&'static str>,
    is_closed: AtomicBool,
    closing: Notify,
}

impl ConnectionState {
    /// Takes no more calls. Returns whether that is news.
    pub(super) fn close(&self) -> bool {
        let is_news = !self.is_closed.swap(true, Ordering::AcqRel);
        self.closing.notify_waiters();
        is_news
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Waits until it takes no more calls.
    pub(crate) async fn closed(&self) {
        let closing = pin!(self.closing.notified());
        if !self.is_closed.load(Ordering::Acquire) {
            closing.await;
        }
    }

    /// Whether the upstream has sent GOAWAY.
    pub(crate) fn is_going_away(&self) -> bool {
        lock(&self.received).go_away.is_some()
    }

    /// Why the connection ends, if either side has said so.
    pub(super) fn end_cause(&self) -> Option<String> {
        let own = self.closed_for.get().map(ToString::to_string);
        own.or_else(|| {
            lock(&self.received)
                .go_away
                .as_ref()
                .map(ToString::to_string)
        })
    }
}

/// The calls under way on all connections of a pool.
#[derive(Debug, Default)]
pub(crate) struct CallCount {
    /// The calls that have no answer yet.
    pub(super) unanswered: RecentCalls,
    /// Notified when a call has ended, for a call that waits for room.
    pub(super) freed: Notify,
}

/// Represents one call under way, in the counts of its connection and its pool.
#[derive(Debug)]
pub(crate) struct CallGuard {
    pub(crate) connection: Arc<ConnectionState>,
    pool: Arc<CallCount>,
    /// `None` once its answer has begun, or its caller has waited in vain.
    unanswered: Option<Began>,
}

impl CallGuard {
    /// The call's answer has begun. It may go on for weeks and say nothing, so it no longer
    /// keeps other calls away from the pool.
    pub(super) fn on_answer(&mut self) {
        if let Some(began) = self.unanswered.take() {
            self.pool.unanswered.answer(began);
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
        self.connection.carried.fetch_sub(1, Ordering::Relaxed);
        if let Some(began) = self.unanswered {
            self.pool.unanswered.end(began);
        }
        self.pool.freed.notify_one();
    }
}

/// One of ferry's own calls. It takes a stream, but does not count as use of the connection.
pub(super) struct OwnCall(Arc<Connection>);

impl Drop for OwnCall {
    fn drop(&mut self) {
        self.0.own_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    /// Speaks HTTP/2 over `socket`. The connection counts as made once the upstream's SETTINGS
    /// have come: a port multiplexer answers nothing else before the first request. `ended` is
    /// called when it takes no more calls.
    ///
    /// # Errors
    /// Why there is no connection, in words for an operator.
    pub(super) async fn open(
        socket: Box<dyn Stream>,
        upstream: Arc<str>,
        keep_alive: Option<Arc<KeepAlive>>,
        ended: impl Fn() + Send + 'static,
    ) -> Result<Self, String> {
        let socket = FrameFilter::of_server(ReadAhead::new(socket), HEADER_BYTES);
        let received = socket.received();
        let socket = WriteBuffered::new(socket);
        let handshake = Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(HEADER_BYTES)
            .max_concurrent_reset_streams(LEFT_REMEMBERED)
            // These two count frames that came too late over the connection's whole life, and
            // would end it. `inbox.rs` bounds what small frames take.
            .data_frame_budget(usize::MAX)
            .max_local_error_reset_streams(None)
            .initial_max_send_streams(FIRST_STREAMS)
            .enable_push(false)
            .handshake(socket.share());
        let has_tls = upstream.starts_with("https://");
        let (calls, mut machine) = handshake.await.map_err(|error| no_http2(&error, has_tls))?;
        let (resets, barrier) = Resets::new();
        let state = Arc::new(ConnectionState {
            resets,
            unread: Unread::default(),
            backpressure: Backpressure::default(),
            received,
            carried: AtomicUsize::new(0),
            has_new_call: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            clients: Pinned::default(),
            is_crowded: AtomicBool::new(false),
            closed_for: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            closing: Notify::new(),
        });
        let pings = machine.ping_pong().expect("it is taken once");
        let unread = state.unread.clone();
        let windows = Windows::new(STREAM_WINDOW, CONNECTION_WINDOW, pings, unread);
        let own = (Arc::clone(&state), upstream, Box::new(ended) as _);
        let driver = Driver::new(machine, windows, barrier, keep_alive, own);
        let mut driven = socket.flush_after_poll(Box::new(driver));
        poll_fn(|cx| match Pin::new(&mut driven).poll(cx) {
            Poll::Ready(ended) => Poll::Ready(Err(match (state.end_cause(), ended) {
                (Some(cause), _) => format!("the peer closed the connection: {cause}"),
                (None, Err(error)) => no_http2(&error, has_tls),
                (None, Ok(())) => CLOSED_AT_ONCE.to_owned(),
            })),
            Poll::Pending if lock(&state.received).has_settings => Poll::Ready(Ok(())),
            Poll::Pending => Poll::Pending,
        })
        .await?;
        driven.connection().on_open();
        tokio::spawn(driven);
        Ok(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            calls,
            state,
            served: Mutex::default(),
            reflected: Mutex::default(),
            omitted: omitted::Answers::default(),
            used: AtomicBool::new(true),
            own_calls: AtomicUsize::new(0),
            made: Instant::now(),
            age_jitter: 0.9 + fastrand::f64() / 5.0,
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.is_closed()
    }

    pub(super) fn carried(&self) -> usize {
        self.state.carried.load(Ordering::Relaxed)
    }

    /// When it is to be replaced.
    pub(super) fn expiry(&self, max_age: std::time::Duration) -> Instant {
        self.made + max_age.mul_f64(self.age_jitter)
    }

    /// Whether it has carried a call since this was last asked, or was made since then.
    pub(super) fn was_used(&self) -> bool {
        let carries = self.carried() > 0;
        self.used.swap(carries, Ordering::Relaxed) || carries
    }

    /// Whether another call could start without waiting for one to end, or for a reply to be
    /// read.
    pub(crate) fn has_room(&self) -> bool {
        self.carried() < ROOM && self.has_stream()
    }

    /// Makes room for another call of a client that is pinned to it. Fails at the upstream's limit of
    /// streams, or if unread replies have nearly used up even the doubled window.
    pub(super) fn make_room(&self) -> bool {
        if self.carried() >= ROOM {
            self.state.is_busy.store(true, Ordering::Relaxed);
        }
        self.has_stream() && self.state.unread.bytes() < 2 * ROOM * STREAM_WINDOW as usize
    }

    /// Whether an upload or unread replies use up its flow control, so that another request might wait.
    pub(super) fn is_blocked(&self) -> bool {
        self.state.backpressure.is_blocked() || self.state.is_crowded.load(Ordering::Relaxed)
    }

    /// Whether the upstream takes another call before one ends.
    pub(super) fn has_stream(&self) -> bool {
        self.carried() < self.streams()
    }

    fn streams(&self) -> usize {
        let own = self.own_calls.load(Ordering::Relaxed);
        let all = self.calls.current_max_send_streams();
        all.saturating_sub(own).max(1)
    }

    /// The handle for one of ferry's own calls; `None` if the upstream has no stream to spare.
    pub(super) fn take_own(self: &Arc<Self>) -> Option<(SendRequest<Bytes>, OwnCall)> {
        let before = self.own_calls.fetch_add(1, Ordering::Relaxed);
        let call = OwnCall(Arc::clone(self));
        let most = self.calls.current_max_send_streams() / OWN_SHARE;
        (before < most).then(|| (self.calls.clone(), call))
    }

    /// The handle that writes a call into the connection, and the call's place in the count.
    ///
    /// `None` if other calls have taken the last place: the call would wait inside the
    /// connection, where no other connection could take it over.
    pub(crate) fn take(&self, pool: &Arc<CallCount>) -> Option<(SendRequest<Bytes>, CallGuard)> {
        let (before, carried) = self.carry(pool);
        (before < self.streams()).then(|| (self.calls.clone(), carried))
    }

    /// Like `take`, for a call that must use this connection. If it is full, the call waits inside it.
    pub(crate) fn take_or_queue(&self, pool: &Arc<CallCount>) -> (SendRequest<Bytes>, CallGuard) {
        (self.calls.clone(), self.carry(pool).1)
    }

    /// Counts one more call, and returns how many there were before it.
    fn carry(&self, pool: &Arc<CallCount>) -> (usize, CallGuard) {
        self.used.store(true, Ordering::Relaxed);
        self.state.has_new_call.store(true, Ordering::Relaxed);
        let (connection, pool) = (Arc::clone(&self.state), Arc::clone(pool));
        let before = connection.carried.fetch_add(1, Ordering::Relaxed);
        let guard = CallGuard {
            connection,
            unanswered: Some(pool.unanswered.begin()),
            pool,
        };
        (before, guard)
    }
}

/// Load balancers do this while they have nobody to pass a connection to.
const CLOSED_AT_ONCE: &str = "the peer closed the connection immediately; check the service behind that address, and whether it expects TLS";

/// The error may be HTTP/2's own, the socket's, or an alert of TLS.
fn no_http2(error: &h2::Error, has_tls: bool) -> String {
    let hint = if has_tls {
        "the server may want a client certificate"
    } else {
        "if that port expects TLS, the endpoint must begin with https://"
    };
    format!("no HTTP/2: {error}; {hint}")
}
