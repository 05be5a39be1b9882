//! Drives one HTTP/2 connection for `serve_http2`, enforces its timeouts, and decides when to close
//! it. A connection is *asked to leave* by a GOAWAY, after which its open calls may still finish.
//!
//! One periodic *check* enforces all timeouts, so no frame or stream needs a timer of its own for
//! them. The check runs once a second, or more often if the frame or idle timeout is under two
//! seconds. An idle connection *dozes*: its checks are suspended until shortly before its idle
//! timeout.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ferry_base::telemetry::Refusal;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

use super::{
    inline::Inline,
    keep_alive::{Action, KeepAlive, Sample},
    machine::Machine,
};
use crate::{
    accept::{guard::FrameMonitor, request::Requests},
    clients::{ClientConnection, HANDOVER_GRACE, Idle, SPARE_STREAMS, StreamTable},
};

/// Maximum time for which checks are suspended. An idle timeout can be too long to set a timer for.
const MAX_CHECK_SUSPENSION: Duration = Duration::from_secs(3_600);

/// The reason why a connection is no longer served.
pub(super) enum Closed<T> {
    /// The connection ended on its own, with this result.
    Ended(T),
    /// A frame or a header block stayed incomplete for `frame_timeout`.
    FrameTimeout,
    /// The client did not answer a keep-alive PING.
    PingTimeout,
    /// The connection was asked to leave, but its client neither closed it nor read from it in
    /// time.
    Unresponsive,
    /// The connection still keeps more than its share of the unused stream slots, although it was
    /// asked to leave at least `frame_timeout` ago. See `clients/stream_table.rs`.
    TooMuchRoom,
}

/// One connection with its streams, and the state of its timeouts.
pub(super) struct Lifecycle<'a, C, S> {
    inline: Inline<C, S>,
    client: &'a ClientConnection,
    monitor: &'a FrameMonitor,
    requests: Arc<Requests>,
    table: StreamTable,
    checks: Interval,
    keep_alive: KeepAlive,
    /// The total number of streams that had been opened at the last check.
    streams_opened: u64,
    /// How long the connection has had no call.
    idle_for: Duration,
    /// While the connection is idle, its place in the eviction queue. The listener evicts idle
    /// connections to admit new ones.
    idle: Option<Idle<'a>>,
    /// When the checks were suspended, while the connection dozes.
    checks_suspended_at: Option<Instant>,
    leaving: Option<Leaving>,
}

/// The state of a connection that has been asked to leave.
struct Leaving {
    asked: Instant,
    /// Since when the connection has had no running stream, and its client has read nothing.
    quiet_since: Instant,
    /// Whether this is a *handover*: a drain of an inherited socket. The next process waits for
    /// this connection to end, so a shorter timeout applies.
    hands_over: bool,
}

impl<'a, C: Future + Unpin, S: Future> Lifecycle<'a, C, S> {
    pub(super) fn new(
        inline: Inline<C, S>,
        client: &'a ClientConnection,
        monitor: &'a FrameMonitor,
        requests: Arc<Requests>,
    ) -> Self {
        let every = client.guards().check_interval();
        let mut checks = interval_at(Instant::now() + every, every);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            inline,
            client,
            monitor,
            requests,
            table: StreamTable::new(client.guards().max_streams),
            checks,
            keep_alive: KeepAlive::default(),
            streams_opened: 0,
            idle_for: Duration::ZERO,
            idle: None,
            checks_suspended_at: None,
            leaving: None,
        }
    }

    /// Serves the connection until it ends.
    ///
    /// The connection is asked to leave if:
    ///
    /// - `drain` completes;
    /// - it exceeds its maximum age or its idle timeout;
    /// - it is idle, and the listener evicts it to admit a new connection;
    /// - it keeps too many unused stream slots; or
    /// - a health watch has dismissed it.
    ///
    /// Calls that were accepted before the GOAWAY are still answered. After that, the client has
    /// `frame_timeout` to close the connection.
    pub(super) fn poll<IO: AsyncRead + AsyncWrite + Unpin, F, Fut>(
        &mut self,
        cx: &mut Context<'_>,
        mut drain: Pin<&mut impl Future<Output = ()>>,
        machine_of: impl Fn(&mut C) -> &mut Machine<IO, F, Fut>,
    ) -> Poll<Closed<C::Output>> {
        self.wake();
        loop {
            let ended = Pin::new(&mut self.inline).poll(cx);
            // Take the number of open streams from the monitor, not from `inline`. A stream's
            // future ends with its reply, but h2 keeps the stream until that reply is written.
            let (open, resets) = self.monitor.accepted(self.inline.opened());
            self.client.set_streams(open);
            let in_use = open.max(self.requests.unfinished());
            self.table.observe(in_use, resets);
            if let Poll::Ready(ended) = ended {
                return Poll::Ready(Closed::Ended(ended));
            }
            let check_due = self.checks.poll_tick(cx).is_ready();
            if check_due {
                // The socket may have paused reading because the listener had too many open calls
                // (`monitor.rs`). Calls that end on other connections do not wake this task, so
                // poll the machine at each check.
                self.inline.wake_machine();
                let frame_timeout = self.client.guards().frame_timeout;
                if self.monitor.is_incomplete_for(frame_timeout) {
                    return Poll::Ready(Closed::FrameTimeout);
                }
                let is_pinging = machine_of(self.inline.connection().get_mut()).is_pinging();
                match self.check_keep_alive(is_pinging) {
                    Some(Action::Ping) => machine_of(self.inline.connection().get_mut()).ping(),
                    Some(Action::Close) => return Poll::Ready(Closed::PingTimeout),
                    None => {}
                }
            }
            let is_oversized = check_due && self.is_oversized();
            if let Some(leaving) = &mut self.leaving {
                if !check_due {
                    return Poll::Pending;
                }
                let patience = self.client.guards().frame_timeout;
                if is_oversized && leaving.asked.elapsed() >= patience {
                    // Stop counting this connection's slots now, so that they cause no other
                    // connection to be closed while the final GOAWAY is written.
                    self.client.set_spare_streams(0, true);
                    return Poll::Ready(Closed::TooMuchRoom);
                }
                // Writes count as activity too. If a client reads slowly, the end of its reply
                // stays in h2 after the stream's future has finished.
                if self.monitor.has_written() || self.inline.open() > 0 {
                    leaving.quiet_since = Instant::now();
                } else if leaving.quiet_since.elapsed() >= patience
                    || open == 0
                        && leaving.hands_over
                        && leaving.quiet_since.elapsed() >= HANDOVER_GRACE
                {
                    return Poll::Ready(Closed::Unresponsive);
                }
                if leaving.hands_over {
                    self.checks.reset_after(HANDOVER_GRACE / 8);
                }
                continue; // to register the waker for the next check
            }
            let unused = check_due && self.is_unused();
            let idle = self.idle.as_mut();
            let is_evicted = idle.is_some_and(|idle| idle.is_evicted(cx));
            if is_evicted {
                self.client.start_leaving();
            }
            let unwanted = unused || is_evicted || is_oversized;
            if unwanted {
                self.client.refuse(Refusal::Idle);
            }
            let is_dismissed =
                unwanted || self.client.is_old() || self.client.connected.is_dismissed();
            if is_dismissed || drain.as_mut().poll(cx).is_ready() {
                let asked = Instant::now();
                let hands_over = !is_dismissed && self.client.clients().is_inherited();
                if hands_over {
                    self.checks.reset_immediately();
                }
                self.leaving = Some(Leaving {
                    asked,
                    quiet_since: asked,
                    hands_over,
                });
                self.client.set_spare_streams(self.table.spare(), true);
                self.idle = None;
                machine_of(self.inline.connection().get_mut()).leave();
            } else if !check_due || in_use == 0 && self.suspend_checks(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Returns the keep-alive action that is due, if any. Only a connection with open calls is
    /// pinged, since an idle one ties up nothing at the upstream.
    fn check_keep_alive(&mut self, is_pinging: bool) -> Option<Action> {
        let interval = self.client.keep_alive()?;
        // Skip a handover, which has its own timeout. Its checks are also more frequent than the
        // period that the sample would report.
        let hands_over = self
            .leaving
            .as_ref()
            .is_some_and(|leaving| leaving.hands_over);
        if hands_over || self.inline.open() == 0 {
            return None;
        }
        let sample = Sample {
            elapsed: self.checks.period(),
            is_pinging,
            is_active: self.monitor.take_activity(),
            written_bytes: self.monitor.written_total(),
        };
        self.keep_alive.check(interval, sample)
    }

    /// Suspends the checks of an idle connection until shortly before its idle timeout, and returns
    /// whether it did. The checks continue while a frame is incomplete, or the connection keeps
    /// many unused stream slots.
    fn suspend_checks(&mut self, cx: &mut Context<'_>) -> bool {
        let rest = self
            .client
            .guards()
            .idle_timeout
            .saturating_sub(self.idle_for + self.checks.period());
        if self.idle.is_none()
            || rest.is_zero()
            || self.table.spare() > SPARE_STREAMS
            || self.monitor.is_incomplete_for(Duration::ZERO)
        {
            return false;
        }
        self.checks.reset_after(rest.min(MAX_CHECK_SUSPENSION));
        self.checks_suspended_at = self.checks.poll_tick(cx).is_pending().then(Instant::now);
        self.checks_suspended_at.is_some()
    }

    /// Resumes the checks if the connection was dozing.
    fn wake(&mut self) {
        if let Some(since) = self.checks_suspended_at.take() {
            self.idle_for += since.elapsed();
            self.table.advance(since.elapsed());
            self.monitor.resume();
            self.checks.reset();
        }
    }

    /// Updates the count of this connection's unused stream slots, and returns whether it exceeds
    /// the connection's share. Call this once per check.
    fn is_oversized(&mut self) -> bool {
        self.table.advance(self.checks.period());
        let is_leaving = self.leaving.is_some();
        self.client
            .set_spare_streams(self.table.spare(), is_leaving);
        self.client.exceeds_spare_share()
    }

    /// Updates the idle time, and returns whether it has reached the idle timeout. An idle
    /// connection also joins the queue for eviction. Call this once per check.
    fn is_unused(&mut self) -> bool {
        let is_idle = self.inline.open() == 0 && self.inline.opened() == self.streams_opened;
        self.streams_opened = self.inline.opened();
        if !is_idle {
            self.idle_for = Duration::ZERO;
            self.idle = None;
            return false;
        }
        self.idle_for += self.checks.period();
        let client = self.client;
        self.idle.get_or_insert_with(|| Idle::new(client.clients()));
        self.idle_for >= self.client.guards().idle_timeout
    }
}
