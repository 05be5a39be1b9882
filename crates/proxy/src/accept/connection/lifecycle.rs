//! The life of a connection: it is served, checked now and then, and in the end asked to
//! leave.
//!
//! Whatever takes too long is found by a periodic check, not by a timer for each thing that
//! may. However many calls a connection carries, it is checked once a second, or more often
//! only if its timeouts are shorter than two seconds. An idle one is not checked until its idle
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

/// An idle timeout may be longer than a timer can be set for.
const LONGEST_DOZE: Duration = Duration::from_secs(3_600);

/// Why a connection is no longer served.
pub(super) enum Closed<T> {
    /// It ended, with this result.
    Ended(T),
    /// A frame began and did not come whole in time.
    FrameTimeout,
    /// Its client did not answer a keep-alive PING.
    PingTimeout,
    /// It was asked to leave and did not: its client does not respond.
    Unresponsive,
    /// It was asked to leave and has not, and too many such connections keep room for streams.
    TooMuchRoom,
}

/// One connection, its streams, and what bounds its life.
pub(super) struct Lifecycle<'a, C, S> {
    inline: Inline<C, S>,
    client: &'a ClientConnection,
    monitor: &'a FrameMonitor,
    requests: Arc<Requests>,
    table: StreamTable,
    checks: Interval,
    keep_alive: KeepAlive,
    /// How many streams had ever been opened by the last check.
    streams_opened: u64,
    /// How long it has had no call.
    idle_for: Duration,
    /// Its place in line to make room for others, while it is idle.
    idle: Option<Idle<'a>>,
    /// Since when it has not been checked, because it is idle.
    dozes_since: Option<Instant>,
    leaving: Option<Leaving>,
}

/// A connection that was asked to leave.
struct Leaving {
    asked: Instant,
    /// Since when it has had no open stream and has taken no bytes.
    quiet_since: Instant,
    /// The next process waits for its end.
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
            dozes_since: None,
            leaving: None,
        }
    }

    /// Serves the connection until it ends.
    ///
    /// It is asked to leave when `drain` begins, when it is old or has been idle for too long, when
    /// it is idle and others want in, or when it keeps too much room for streams. It then gets a
    /// GOAWAY, and calls that were accepted are still answered.
    /// After that, its client has as long to leave as it has for a frame.
    pub(super) fn poll<IO: AsyncRead + AsyncWrite + Unpin, F, Fut>(
        &mut self,
        cx: &mut Context<'_>,
        mut drain: Pin<&mut impl Future<Output = ()>>,
        machine_of: impl Fn(&mut C) -> &mut Machine<IO, F, Fut>,
    ) -> Poll<Closed<C::Output>> {
        self.wake();
        loop {
            let ended = Pin::new(&mut self.inline).poll(cx);
            // Streams that are polled here do not count: an answer ends its stream here, but
            // the HTTP/2 machine keeps it until the client takes it.
            let (open, resets) = self.monitor.accepted(self.inline.opened());
            self.client.set_streams(open);
            let in_use = open.max(self.requests.unfinished());
            self.table.observe(in_use, resets);
            if let Poll::Ready(ended) = ended {
                return Poll::Ready(Closed::Ended(ended));
            }
            let check_due = self.checks.poll_tick(cx).is_ready();
            if check_due {
                // A client that takes no answers may be read again once others have ended their
                // calls (`monitor.rs`), and they wake nobody here.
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
                    // Nobody else is closed for this room while its client is told why.
                    self.client.set_spare_streams(0, true);
                    return Poll::Ready(Closed::TooMuchRoom);
                }
                // The last part of a reply that is read slowly waits in the HTTP/2 machine,
                // after its stream here has ended.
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
                continue; // polls for the next check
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
            } else if !check_due || in_use == 0 && self.doze(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Only a connection with open calls is pinged, since no other holds anything upstream.
    fn check_keep_alive(&mut self, is_pinging: bool) -> Option<Action> {
        let interval = self.client.keep_alive()?;
        // A handover checks more often than once a period, and has its own time limit.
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

    /// Puts off the checks of an idle connection until shortly before its idle timeout, if they can
    /// find nothing else. Returns whether it has.
    fn doze(&mut self, cx: &mut Context<'_>) -> bool {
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
        self.checks.reset_after(rest.min(LONGEST_DOZE));
        self.dozes_since = self.checks.poll_tick(cx).is_pending().then(Instant::now);
        self.dozes_since.is_some()
    }

    /// Resumes the checks, since something has happened.
    fn wake(&mut self) {
        if let Some(since) = self.dozes_since.take() {
            self.idle_for += since.elapsed();
            self.table.advance(since.elapsed());
            self.monitor.resume();
            self.checks.reset();
        }
    }

    /// Checks whether it keeps more room for streams than the listener can spare.
    fn is_oversized(&mut self) -> bool {
        self.table.advance(self.checks.period());
        let is_leaving = self.leaving.is_some();
        self.client
            .set_spare_streams(self.table.spare(), is_leaving);
        self.client.exceeds_spare_share()
    }

    /// Checks whether there has been no call for too long.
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
