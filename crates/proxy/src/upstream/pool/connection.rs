//! One HTTP/2 connection to an upstream, and the count of its calls. A `ConnectionPool` owns it.
//!
//! Each caller's task writes its call into h2's state machine, and reads the response from it. The
//! connection's own task (`driver.rs`) does the socket IO. So no call needs a task of its own, and
//! all calls that are queued in one turn of the scheduler are sent in one write
//! (`transport/write_buffer.rs`).

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use ferry_base::transport::{ReadAhead, Stream, WriteBuffered};
use ferry_layers::internal::lock;
use h2::client::{Builder, SendRequest};
use tokio::{sync::Notify, time::Instant};

use super::{
    backpressure::Backpressure,
    driver::Driver,
    health_checks::ClientChecks,
    keep_alive::KeepAlive,
    recent_calls::{Began, RecentCalls},
    resets::Resets,
};
use crate::{
    connected::Pinned,
    http2::{FrameFilter, Received, Unread, Windows},
};

/// The initial flow-control window of a stream, which bounds the unread bytes of one reply.
/// `http2/windows.rs` grows it if the network path needs more. It is large enough that a burst of
/// small messages never waits for a WINDOW_UPDATE.
const STREAM_WINDOW: u32 = 256 << 10;
/// The initial flow-control window of the connection, which bounds the unread bytes of all replies.
/// Each slow reader occupies one stream window of it. It must be many times larger than that, or a
/// few slow readers would block all calls.
const CONNECTION_WINDOW: u32 = 64 << 20;
/// The number of calls (192) at which a connection counts as full, and the pool prefers another.
/// Even if none of their replies is read, a quarter of the connection's window remains for other
/// calls.
const ROOM: usize = (CONNECTION_WINDOW / STREAM_WINDOW) as usize * 3 / 4;
/// The maximum size of one reply's headers or trailers.
const HEADER_BYTES: u32 = 256 << 10;
/// How many reset streams h2 remembers, each for five seconds, in order to ignore their late
/// frames. h2 answers a frame for a forgotten stream with another reset, and servers count resets
/// as a sign of abuse.
const MAX_RESET_STREAMS: usize = 10_000;
/// The limit on concurrent streams until the upstream's SETTINGS state its own.
const FIRST_STREAMS: usize = 100;
/// Clients' health checks may use 1/10 of the streams that the upstream allows, but at least one.
const CLIENT_CHECK_SHARE: usize = 10;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// An HTTP/2 connection to an upstream. It accepts calls until it is closed.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Unique among the connections of this process.
    pub(crate) id: u64,
    calls: SendRequest<Bytes>,
    pub(crate) state: Arc<ConnectionState>,
    /// The paths of the batch methods that have succeeded on this connection.
    pub(crate) served: Mutex<Vec<String>>,
    /// When ferry last requested descriptors on this connection.
    pub(crate) reflected: Mutex<Option<Instant>>,
    /// Whether the connection was opened or has carried a call since the last `was_used`.
    used: AtomicBool,
    /// The number of open health checks.
    own_calls: AtomicUsize,
    /// Bounds the open health checks that are made for clients. ferry's polls need no permit, since
    /// they are few, and one that waited behind clients' checks could lose its verdict.
    pub(super) client_checks: ClientChecks,
    /// When the connection was opened.
    made: Instant,
    /// A random factor from 0.9 to 1.1 on the maximum age, so that the sidecars of a fleet do not
    /// all reconnect at once.
    age_jitter: f64,
}

/// The state that a connection shares with its driver task and its calls.
#[derive(Debug)]
pub(crate) struct ConnectionState {
    pub(crate) resets: Resets,
    pub(crate) unread: Unread,
    pub(crate) backpressure: Backpressure,
    pub(super) received: Arc<Mutex<Received>>,
    /// The number of open calls, without health checks.
    pub(super) carried: AtomicUsize,
    /// How many of the open calls are of clients that are pinned to this connection.
    pub(super) pinned_calls: AtomicUsize,
    /// Whether a call has started since the driver's last liveness tick.
    pub(super) has_new_call: AtomicBool,
    /// Whether a pinned client has ever found [`ROOM`] or more calls on the connection. The driver
    /// then doubles the connection's flow-control window.
    pub(super) is_busy: AtomicBool,
    /// The clients that are pinned to this connection.
    pub(super) clients: Pinned,
    /// Whether unread replies threaten to use up the connection's flow-control window.
    pub(super) is_crowded: AtomicBool,
    /// The reason, if ferry closed the connection because the upstream was dead.
    pub(super) closed_for: OnceLock<&'static str>,
    is_closed: AtomicBool,
    closing: Notify,
}

impl ConnectionState {
    /// Marks the connection as closed to new calls. Returns `true` if it was open until this call.
    pub(super) fn close(&self) -> bool {
        let is_news = !self.is_closed.swap(true, Ordering::AcqRel);
        self.closing.notify_waiters();
        is_news
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Waits until the connection is closed to new calls.
    pub(crate) async fn closed(&self) {
        let closing = pin!(self.closing.notified());
        if !self.is_closed.load(Ordering::Acquire) {
            closing.await;
        }
    }

    /// Returns whether the upstream has sent GOAWAY.
    pub(crate) fn is_going_away(&self) -> bool {
        lock(&self.received).go_away.is_some()
    }

    /// Returns why the connection is ending: ferry's own reason, or else the upstream's GOAWAY.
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

/// Tracks the open calls on all connections of a pool.
#[derive(Debug, Default)]
pub(crate) struct CallCount {
    /// The calls that still await their response headers.
    pub(super) unanswered: RecentCalls,
    /// Notified when a call ends, to wake a call that waits for a free stream.
    pub(super) freed: Notify,
}

/// Counts one open call in its connection and its pool, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct CallGuard {
    pub(crate) connection: Arc<ConnectionState>,
    pool: Arc<CallCount>,
    /// The number of streams that were open on the connection when this call began.
    pub(crate) streams_before: usize,
    /// When the call started. `None` once its response has begun, or after `on_left`.
    unanswered: Option<Began>,
    is_pinned: bool,
}

impl CallGuard {
    /// Records that the call's client is pinned to the connection, so that other clients' keepalive
    /// PINGs do not concern this call.
    pub(crate) fn count_as_pinned(&mut self) {
        if !std::mem::replace(&mut self.is_pinned, true) {
            self.connection.pinned_calls.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the response has begun, and removes the call from the pool's load. A stream may
    /// stay open and silent for weeks, and must not steer other calls away from the pool.
    pub(super) fn on_answer(&mut self) {
        if let Some(began) = self.unanswered.take() {
            self.pool.unanswered.answer(began);
        }
    }

    /// Records that the caller gave up waiting. The call stays in the pool's load until it ages out
    /// after some seconds. Otherwise an upstream that never responds would look the least loaded as
    /// soon as its callers leave.
    pub(super) fn on_left(&mut self) {
        self.unanswered = None;
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.connection.carried.fetch_sub(1, Ordering::Relaxed);
        if self.is_pinned {
            self.connection.pinned_calls.fetch_sub(1, Ordering::Relaxed);
        }
        if let Some(began) = self.unanswered {
            self.pool.unanswered.end(began);
        }
        self.pool.freed.notify_one();
    }
}

/// Counts one open health check. It occupies a stream, but does not keep the connection from being
/// closed as idle.
pub(super) struct OwnCall<'a> {
    connection: &'a Connection,
    pool: &'a CallCount,
}

impl Drop for OwnCall<'_> {
    fn drop(&mut self) {
        self.connection.own_calls.fetch_sub(1, Ordering::Relaxed);
        self.pool.freed.notify_one();
    }
}

impl Connection {
    /// Performs the HTTP/2 handshake over `socket`, and spawns the connection's driver.
    ///
    /// Returns as soon as the upstream's SETTINGS have arrived, since a port multiplexer sends
    /// nothing else before the first request. The driver calls `ended` when it closes the
    /// connection to new calls.
    ///
    /// # Errors
    /// Returns the reason for the failure, as a message for the operator.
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
            .max_concurrent_reset_streams(MAX_RESET_STREAMS)
            // Disable these two limits. They count late frames over the connection's whole life,
            // and would eventually close it. `inbox.rs` bounds the memory of small frames instead.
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
            pinned_calls: AtomicUsize::new(0),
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
        let windows = Windows::new(
            STREAM_WINDOW,
            CONNECTION_WINDOW,
            pings,
            unread,
            &lock(&state.received),
        );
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
        let client_checks = calls.current_max_send_streams() / CLIENT_CHECK_SHARE;
        Ok(Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            calls,
            state,
            served: Mutex::default(),
            reflected: Mutex::default(),
            used: AtomicBool::new(true),
            own_calls: AtomicUsize::new(0),
            client_checks: ClientChecks::new(client_checks),
            made: Instant::now(),
            age_jitter: 0.9 + fastrand::f64() / 5.0,
        })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.is_closed()
    }

    /// Returns the number of open calls, without health checks.
    pub(super) fn carried(&self) -> usize {
        self.state.carried.load(Ordering::Relaxed)
    }

    /// Returns when the connection is due for replacement: `max_age` after it was opened, with
    /// jitter.
    pub(super) fn expiry(&self, max_age: Duration) -> Instant {
        self.made + max_age.mul_f64(self.age_jitter)
    }

    /// Returns whether the connection was opened or has carried a call since this method last ran.
    pub(super) fn was_used(&self) -> bool {
        let carries = self.carried() > 0;
        self.used.swap(carries, Ordering::Relaxed) || carries
    }

    /// Returns whether another call could start without waiting for a free stream, or for other
    /// replies to be read.
    pub(crate) fn has_room(&self) -> bool {
        self.carried() < ROOM && self.has_stream()
    }

    /// Returns whether a pinned client may add a call. From `ROOM` calls on, also asks the driver
    /// to double the connection's flow-control window.
    ///
    /// Returns `false` at the upstream's stream limit, or if unread replies fill three quarters of
    /// the doubled window.
    pub(super) fn make_room(&self) -> bool {
        if self.carried() >= ROOM {
            self.state.is_busy.store(true, Ordering::Relaxed);
        }
        self.has_stream() && self.state.unread.bytes() < 2 * ROOM * STREAM_WINDOW as usize
    }

    /// Returns whether a new call might wait for flow control, because of an upload or unread
    /// replies.
    pub(super) fn is_blocked(&self) -> bool {
        self.state.backpressure.is_blocked() || self.state.is_crowded.load(Ordering::Relaxed)
    }

    /// Returns whether the upstream's stream limit allows another call.
    pub(super) fn has_stream(&self) -> bool {
        self.carried() < self.streams()
    }

    /// Returns the upstream's stream limit, but at least 1, minus the open health checks.
    fn streams(&self) -> usize {
        let own = self.own_calls.load(Ordering::Relaxed);
        let all = self.calls.current_max_send_streams();
        all.max(1).saturating_sub(own)
    }

    /// Returns whether the upstream could not accept the stream with this `id`, which was opened beside
    /// `streams_before` others: a GOAWAY excludes it, or it exceeded the stream limit. No call is sent
    /// before the upstream's first SETTINGS, but later ones may lower that limit.
    pub(crate) fn excludes(&self, id: u32, streams_before: usize) -> bool {
        let last = lock(&self.state.received).last_stream;
        last.is_some_and(|last| id > last)
            || streams_before >= self.calls.current_max_send_streams()
    }

    /// Reserves a stream for a health check, and returns the handle on which to send it. If no
    /// stream is free, the check queues inside h2, and gets the next one.
    pub(super) fn take_own<'a>(&'a self, pool: &'a CallCount) -> (SendRequest<Bytes>, OwnCall<'a>) {
        self.own_calls.fetch_add(1, Ordering::Relaxed);
        let call = OwnCall {
            connection: self,
            pool,
        };
        (self.calls.clone(), call)
    }

    /// Reserves a stream for a call. Returns the handle on which to send it, and the guard that
    /// counts it.
    ///
    /// Returns `None` if other calls have taken the last stream. The call would then queue inside
    /// h2, from where it could not move to another connection.
    pub(crate) fn take(&self, pool: &Arc<CallCount>) -> Option<(SendRequest<Bytes>, CallGuard)> {
        let (before, carried) = self.carry(pool);
        (before < self.streams()).then(|| (self.calls.clone(), carried))
    }

    /// Reserves a stream as `take` does, for a call that must use this connection. If no stream is
    /// free, the call queues inside h2.
    pub(crate) fn take_or_queue(&self, pool: &Arc<CallCount>) -> (SendRequest<Bytes>, CallGuard) {
        (self.calls.clone(), self.carry(pool).1)
    }

    /// Counts one more call. Returns the previous number of calls, and the new call's guard.
    fn carry(&self, pool: &Arc<CallCount>) -> (usize, CallGuard) {
        self.used.store(true, Ordering::Relaxed);
        self.state.has_new_call.store(true, Ordering::Relaxed);
        let (connection, pool) = (Arc::clone(&self.state), Arc::clone(pool));
        let before = connection.carried.fetch_add(1, Ordering::Relaxed);
        let guard = CallGuard {
            connection,
            streams_before: before + self.own_calls.load(Ordering::Relaxed),
            unanswered: Some(pool.unanswered.begin()),
            is_pinned: false,
            pool,
        };
        (before, guard)
    }
}

/// The error message for a peer that closes the connection during the handshake. Load balancers do
/// that while they have no backend.
const CLOSED_AT_ONCE: &str = "the peer closed the connection immediately; check the service behind that address, and whether it expects TLS";

/// Describes a failed handshake, with a hint about TLS. `error` may come from HTTP/2, the socket or
/// a TLS alert.
fn no_http2(error: &h2::Error, has_tls: bool) -> String {
    let hint = if has_tls {
        "the server may want a client certificate"
    } else {
        "if that port expects TLS, the endpoint must begin with https://"
    };
    format!("no HTTP/2: {error}; {hint}")
}
