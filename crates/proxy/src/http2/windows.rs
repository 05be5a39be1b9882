//! Sizes a connection's receive windows to the bandwidth-delay product of its network path, as
//! grpc-go does. Connections to both clients and upstreams use it.
//!
//! Once the connection has received a quarter of a stream window of data, ferry sends a PING, which
//! times the round trip. The *sample* is the data that has arrived when the PING is acknowledged.
//! If the sample is at least 2/3 of the stream window, that window limits the sender, so it grows
//! to twice the sample. With a window of 1 MiB, a sample of 0.75 MiB gives 1.5 MiB. The
//! connection's window grows by twice the increase, here 1 MiB, out of one budget for the process.
//!
//! Peers limit PINGs: Apache Traffic Server takes 60 a minute. So after the first, ferry sends one
//! only if it will make the window grow. That is when a sample reaches 2/3 of the window within one
//! and a half round trips. A sample that takes longer is discarded.
//!
//! With large stream windows, a few slow readers could fill the connection's whole window. So while
//! more than one stream window of data is unread, streams go back to their initial window. Hundreds
//! of slow readers could fill the connection's window even so. Once half of it is unread, the
//! stream windows shrink until they fit into the rest.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use h2::{Ping, PingPong};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::Instant,
};

use super::{announcement::Announcement, filter::Received, inbox::Unread};
use crate::memory;

/// The window of a stream until the first SETTINGS change it (RFC 9113, 6.5.2).
const DEFAULT_STREAM_WINDOW: u32 = 65_535;
/// The window of a stream while memory is short.
const SHORT_STREAM_WINDOW: u32 = 16 << 10;
/// While the connection is crowded (see `Windows::is_crowded`), the stream windows share 1/16 of
/// its window. Data that has already arrived stays buffered, so each doubling of the number of
/// streams can fill up to another 1/32.
const CROWDED_SHARE: u32 = 16;
/// The smallest and the largest window of a stream.
const MIN_STREAM_WINDOW: u32 = 1 << 10;
const MAX_STREAM_WINDOW: u32 = 16 << 20;
/// The most bytes that all connections together may add to their windows. A memory budget lowers
/// this to 1/8 of that budget. Each connection keeps its part until it closes, since HTTP/2 cannot
/// shrink a connection's window.
const BUDGET: u32 = 256 << 20;
/// The connection's window grows by this multiple of the stream window's growth.
const STREAMS: u32 = 2;
/// How many round trips a sample may last. A sender that the window limits sends a whole window in
/// each, and the rest is a margin for jitter.
const SAMPLE_ROUND_TRIPS: f64 = 1.5;
/// The highest assumed bandwidth, in bytes per microsecond. It keeps windows small on a loopback
/// interface, where any burst arrives before a PING's acknowledgement.
const FASTEST: u128 = 1_000;

/// The part of [`BUDGET`] that connections currently hold.
static GRANTED: AtomicU32 = AtomicU32::new(0);

/// The client or the server end of an `h2` connection.
pub(crate) trait Machine {
    /// Queues a SETTINGS frame with this stream window. Returns `false` if the previous one has not
    /// been acknowledged.
    fn set_stream_window(&mut self, bytes: u32) -> bool;
    fn set_connection_window(&mut self, bytes: u32);
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Machine for h2::client::Connection<IO, Bytes> {
    fn set_stream_window(&mut self, bytes: u32) -> bool {
        self.set_initial_window_size(bytes).is_ok()
    }

    fn set_connection_window(&mut self, bytes: u32) {
        self.set_target_window_size(bytes);
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Machine for h2::server::Connection<IO, Bytes> {
    fn set_stream_window(&mut self, bytes: u32) -> bool {
        self.set_initial_window_size(bytes).is_ok()
    }

    fn set_connection_window(&mut self, bytes: u32) {
        self.set_target_window_size(bytes);
    }
}

/// One connection's receive windows, and the PING and SETTINGS frames that ferry sends on it.
#[derive(Debug)]
pub(crate) struct Windows {
    /// The initial windows of a stream and of the connection.
    first: (u32, u32),
    is_doubled: bool,
    /// The stream window that the network path needs. `advertised` is the one last sent to the peer.
    path: u32,
    advertised: u32,
    announcement: Announcement,
    unread: Unread,
    /// The number of open streams, if they may belong to several clients.
    sharing: Option<u32>,
    has_sole_client: bool,
    pings: PingPong,
    /// When the unacknowledged PING was sent, if there is one.
    pinged: Option<Instant>,
    /// `None` until a PING has been acknowledged.
    least_round_trip: Option<Duration>,
    /// The total bytes of DATA that had arrived at the last `follow`.
    data_bytes: u64,
    /// The bytes of DATA in the current sample, and when that began.
    sample: u64,
    sample_began: Instant,
    settings_sent: u64,
}

impl Windows {
    /// Creates the state for a connection whose initial windows are `stream` and `connection`, in
    /// bytes. `received` is that of its filter. `h2` must not have read a frame yet.
    pub(crate) fn new(
        stream: u32,
        connection: u32,
        pings: PingPong,
        unread: Unread,
        received: &Received,
    ) -> Self {
        let announcement = received.announcement.clone();
        if stream > DEFAULT_STREAM_WINDOW {
            announcement.set();
        }
        Self {
            first: (stream, connection),
            is_doubled: false,
            path: stream,
            advertised: stream,
            announcement,
            unread,
            sharing: None,
            has_sole_client: false,
            pings,
            pinged: None,
            least_round_trip: None,
            data_bytes: 0,
            sample: 0,
            sample_began: Instant::now(),
            settings_sent: 1,
        }
    }

    /// Sets the number of open `streams` on a connection that clients share, where one client's
    /// unread replies must not stall another's.
    pub(crate) fn share_among(&mut self, streams: usize, has_sole_client: bool) {
        self.has_sole_client = has_sole_client;
        self.sharing = Some(u32::try_from(streams).unwrap_or(u32::MAX));
    }

    /// Samples the path and updates the windows. Call it after each poll of `machine`, with the
    /// total `data_bytes` received so far. Wakes `cx` if it queued a SETTINGS frame, which the next
    /// poll sends.
    pub(crate) fn follow(
        &mut self,
        cx: &mut Context<'_>,
        machine: &mut impl Machine,
        data_bytes: u64,
    ) {
        let arrived = data_bytes - std::mem::replace(&mut self.data_bytes, data_bytes);
        if let Some(sent) = self.pinged {
            self.sample += arrived;
            if let Poll::Ready(Ok(_)) = self.pings.poll_pong(cx) {
                self.on_pong(sent, machine);
            }
        } else if arrived > 0 && self.path < self.ceiling() {
            self.on_data(arrived);
        }
        if self.unread.bytes() > 0 {
            memory::intake();
        }
        if self.stream_window() != self.advertised && self.send_settings(machine) {
            cx.waker().wake_by_ref();
        }
    }

    /// Adds the bytes that have `arrived` to the sample, and sends a PING if one is due.
    fn on_data(&mut self, arrived: u64) {
        if let Some(round_trip) = self.least_round_trip
            && self.sample_began.elapsed() > round_trip.mul_f64(SAMPLE_ROUND_TRIPS)
        {
            self.begin_sample();
        }
        self.sample += arrived;
        let is_due = match self.least_round_trip {
            Some(_) => self.is_limiting(),
            None => self.sample >= u64::from(self.path / 4),
        };
        if is_due && affordable(GRANTED.load(Relaxed)) > 0 {
            self.ping();
        }
    }

    fn on_pong(&mut self, sent: Instant, machine: &mut impl Machine) {
        let took = sent.elapsed();
        self.pinged = None;
        self.least_round_trip = Some(self.least_round_trip.map_or(took, |least| least.min(took)));
        if self.is_limiting() {
            self.grow(machine);
        }
        self.begin_sample();
    }

    fn begin_sample(&mut self) {
        self.sample = 0;
        self.sample_began = Instant::now();
    }

    /// Returns whether the sample shows that the stream window limits the sender.
    fn is_limiting(&self) -> bool {
        self.sample >= u64::from(self.path) * 2 / 3
    }

    /// Returns the largest stream window that the path could need.
    fn ceiling(&self) -> u32 {
        self.least_round_trip.map_or(MAX_STREAM_WINDOW, |time| {
            (time.as_micros() * FASTEST).min(MAX_STREAM_WINDOW.into()) as u32
        })
    }

    fn grow(&mut self, machine: &mut impl Machine) {
        let wanted = (2 * self.sample).min(self.ceiling().into()) as u32;
        let mut more = 0;
        let _ = GRANTED.fetch_update(Relaxed, Relaxed, |granted| {
            more = wanted.saturating_sub(self.path).min(affordable(granted));
            Some(granted + STREAMS * more)
        });
        if more > 0 {
            self.path += more;
            machine.set_connection_window(self.connection_window());
        }
    }

    /// Doubles the connection's initial window. Later calls do nothing.
    pub(crate) fn double_connection(&mut self, machine: &mut impl Machine) {
        if !std::mem::replace(&mut self.is_doubled, true) {
            self.first.1 *= 2;
            machine.set_connection_window(self.connection_window());
        }
    }

    const fn granted(&self) -> u32 {
        STREAMS * (self.path - self.first.0)
    }

    /// Returns whether unread replies could fill the connection's window: over half of it is
    /// unread, and the open streams' initial windows add up to over three quarters of it.
    pub(crate) fn is_crowded(&self) -> bool {
        let connection = self.connection_window() as usize;
        let promised = self.sharing.unwrap_or(0) as usize * self.first.0 as usize;
        self.unread.bytes() > connection / 2 && promised > connection / 4 * 3
    }

    const fn connection_window(&self) -> u32 {
        self.first.1 + self.granted()
    }

    fn stream_window(&self) -> u32 {
        let usual = match self.path > self.first.0 && self.unread.bytes() <= self.path as usize {
            _ if memory::is_short() => SHORT_STREAM_WINDOW,
            true => self.path,
            false => self.first.0,
        };
        match self.sharing {
            // Do not shrink the windows for a sole client. It stays on this connection, so small
            // windows would slow all its other calls.
            Some(streams) if self.is_crowded() && !self.has_sole_client => {
                let share = self.connection_window() / CROWDED_SHARE / streams;
                // Round down to a power of two, so that the window seldom changes.
                usual.min(1 << share.max(MIN_STREAM_WINDOW).ilog2())
            }
            _ => usual,
        }
    }

    /// Sends a PING, unless the previous one is still unacknowledged.
    pub(crate) fn ping(&mut self) {
        if self.pinged.is_none() && self.pings.send_ping(Ping::opaque()).is_ok() {
            self.pinged = Some(Instant::now());
        }
    }

    pub(crate) const fn is_pinging(&self) -> bool {
        self.pinged.is_some()
    }

    /// Queues a SETTINGS frame with the current stream window, which the peer must acknowledge.
    /// Returns `false` if the previous one has not been acknowledged.
    pub(crate) fn send_settings(&mut self, machine: &mut impl Machine) -> bool {
        let window = self.stream_window();
        let is_sent = machine.set_stream_window(window);
        if is_sent {
            if window > self.advertised {
                self.announcement.set();
            }
            self.advertised = window;
            self.settings_sent += 1;
        }
        is_sent
    }

    /// Returns the number of SETTINGS frames sent or queued, including the connection's first.
    pub(crate) const fn settings_sent(&self) -> u64 {
        self.settings_sent
    }
}

impl Drop for Windows {
    fn drop(&mut self) {
        GRANTED.fetch_sub(self.granted(), Relaxed);
    }
}

/// Returns by how many bytes a stream window may grow while connections hold `granted` bytes of the
/// budget.
fn affordable(granted: u32) -> u32 {
    let of_memory = memory::limit().and_then(|limit| u32::try_from(limit / 8).ok());
    let budget = of_memory.map_or(BUDGET, |bytes| bytes.min(BUDGET));
    budget.saturating_sub(granted) / STREAMS
}
