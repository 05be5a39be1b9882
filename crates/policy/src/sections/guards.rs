//! Declares and reads the `guards` section, which limits the resources that clients may use on a
//! listener. The proxy's listeners enforce it.
//!
//! A well-behaved client stays far below every limit. Together the limits keep a misbehaving client
//! from starving the others.

use std::time::Duration;

use crate::yaml::{
    Found, Keys, Section,
    Takes::{self, *},
    key, show_duration, show_size,
};

const NUMBER: Takes = Count(10_000_000);
const TIMEOUT: Takes = Time("10ms", "720h");

pub(super) static GUARDS: Keys = Keys::new(&[
    key("max_connections", NUMBER)
        .default("10000")
        .example("1000")
        .help("The most connections of a listener."),
    // The usual default of 200 is too few for a client that multiplexes thousands of calls.
    key("max_streams", NUMBER)
        .default("10000")
        .example("1000")
        .help("The most calls that one connection may have open."),
    key("max_streams_total", NUMBER)
        .default("100000")
        .example("500000")
        .help("The most calls that all connections of a listener may have open together."),
    // Less than 1 KiB would not hold the headers that every gRPC call has.
    key("max_header_bytes", Size("1KiB", "1MiB"))
        .default("16KiB")
        .example("8KiB")
        .help("The most bytes of headers in a call."),
    key("max_headers", NUMBER)
        .default("256")
        .example("64")
        .help("The most headers in a call."),
    key("max_unfinished_bytes", Size("1MiB", "64GiB"))
        .default("256MiB")
        .example("32MiB")
        .help(
            "The most bytes that a listener may hold of messages still arriving and of ferry's own \
             answers that clients have not read.",
        ),
    key("max_control_frames", NUMBER)
        .default("1000")
        .example("5000")
        .help("The most control frames that a connection may send in a second."),
    key("max_resets", NUMBER)
        .default("100")
        .example("1000")
        .help("The most calls in a second that a connection may reset right after making them."),
    key("handshake_timeout", TIMEOUT)
        .default("10s")
        .example("3s")
        .help("How long a client may take for its TLS handshake, and again to start HTTP/2."),
    key("frame_timeout", TIMEOUT)
        .default("10s")
        .example("30s")
        .help("How long a frame may take to arrive once it has begun."),
    key("message_timeout", TIMEOUT)
        .default("1m")
        .example("5m")
        .help("How long a message may take to arrive, counted from its call's headers."),
    key("idle_timeout", TIMEOUT)
        .default("1h")
        .example("10m")
        .help("How long a connection may stay open without a call."),
    key("max_connection_age", Time("1s", "24h"))
        .unset("no limit")
        .example("30m")
        .help(
            "A client's connection gets a GOAWAY with its first call after this time, give or take a \
             tenth, so that a balancer can move the client. Its calls go on. A node ignores this setting.",
        ),
    key("keep_alive", Time("1s", "24h"))
        .unset("off")
        .example("10s")
        .help(
            "How often ferry sends a PING to a client that has open calls. If the client then stays silent \
             for as long again, ferry closes its connection and cancels its calls. A node ignores this setting.",
        ),
]);

/// The maximum number of connections that may still be closing after they were evicted to make room
/// for new ones. Most of them close within a moment.
const MAX_CLOSING_CONNECTIONS: usize = 512;

/// The limits of the `guards` section, with defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guards {
    /// The maximum number of open connections on one listener. At the limit, a new connection
    /// evicts the one that has been idle longest, if any is idle. See [`Guards::most_open`].
    pub max_connections: usize,
    /// The maximum number of open streams on one connection.
    pub max_streams: u32,
    /// The maximum number of open streams on one listener. Above it, new streams are refused on
    /// connections that have more than their share. It also bounds the unused slots that
    /// connections keep for streams that have ended.
    pub max_streams_total: usize,
    /// The maximum size of a call's headers in bytes, as HTTP/2 counts them.
    pub max_header_bytes: u32,
    /// The maximum number of headers in a call.
    pub max_headers: usize,
    /// The maximum number of bytes that one listener holds for incomplete request messages, and for
    /// ferry's own answers that clients have not read. Above it, calls are refused on connections
    /// that have more than their share.
    pub max_unfinished_bytes: usize,
    /// The maximum number of control frames, such as PINGs, that a connection may send per second.
    /// The connection's calls and replies raise this allowance.
    pub max_control_frames: u32,
    /// The maximum number of calls per second that a connection may reset right after making them.
    /// Each call that is not reset raises this allowance by one.
    pub max_resets: u32,
    /// The time that a client has for its TLS handshake, and again to start HTTP/2.
    pub handshake_timeout: Duration,
    /// The time in which a frame or a header block must be complete, once it has begun.
    pub frame_timeout: Duration,
    /// The time in which a message that ferry itself reads must arrive, counted from the call's
    /// headers.
    pub message_timeout: Duration,
    /// How long a connection may stay open without a call.
    pub idle_timeout: Duration,
    /// The age at which a client is asked to reconnect, or `None` for no limit.
    pub max_connection_age: Option<Duration>,
    /// The interval between PINGs to a client that has open calls, or `None` for no PINGs.
    pub keep_alive: Option<Duration>,
}

impl Guards {
    /// Returns the maximum number of connections that can be open on a listener. That is
    /// `max_connections`, plus the evicted connections that are still closing.
    #[must_use]
    pub fn most_open(&self) -> usize {
        let leaving = self.max_connections.min(MAX_CLOSING_CONNECTIONS);
        self.max_connections.saturating_add(leaving)
    }

    /// Returns the highest `max_connections` for which [`Guards::most_open`] is at most `most`.
    pub fn connections_of(most: usize) -> usize {
        (most / 2).max(most.saturating_sub(MAX_CLOSING_CONNECTIONS))
    }

    /// Returns the interval at which a connection is checked for expired timeouts.
    pub fn check_interval(&self) -> Duration {
        let least = self.frame_timeout.min(self.idle_timeout) / 2;
        least.clamp(Duration::from_millis(5), Duration::from_secs(1))
    }
}

impl Default for Guards {
    fn default() -> Self {
        read(&Section::empty(&GUARDS), &mut Found::default())
    }
}

pub(super) fn read(guards: &Section<'_>, found: &mut Found) -> Guards {
    Guards {
        max_connections: guards.count("max_connections", found),
        max_streams: guards.count("max_streams", found),
        max_streams_total: guards.count("max_streams_total", found),
        max_header_bytes: guards.size("max_header_bytes", found) as u32,
        max_headers: guards.count("max_headers", found),
        max_unfinished_bytes: guards.size("max_unfinished_bytes", found),
        max_control_frames: guards.count("max_control_frames", found),
        max_resets: guards.count("max_resets", found),
        handshake_timeout: guards.duration("handshake_timeout", found),
        frame_timeout: guards.duration("frame_timeout", found),
        message_timeout: guards.duration("message_timeout", found),
        idle_timeout: guards.duration("idle_timeout", found),
        max_connection_age: guards.written_duration("max_connection_age", found),
        keep_alive: guards.written_duration("keep_alive", found),
    }
}

/// Describes the guards for `ferry check`.
pub(crate) fn describe(guards: &Guards) -> String {
    let Guards {
        max_connections,
        max_streams,
        max_streams_total,
        max_header_bytes,
        max_headers,
        max_unfinished_bytes,
        max_control_frames,
        max_resets,
        handshake_timeout,
        frame_timeout,
        message_timeout,
        idle_timeout,
        max_connection_age: _,
        keep_alive: _,
    } = guards;
    let [handshake, frame, message, idle] = [
        handshake_timeout,
        frame_timeout,
        message_timeout,
        idle_timeout,
    ]
    .map(|duration| show_duration(*duration));
    format!(
        "per listener: {max_connections} connections, {max_streams_total} open calls, {} of \
         unfinished messages; per connection: {max_streams} open calls, and in a second \
         {max_control_frames} control frames and {max_resets} rapid \
         resets; per call: {} of headers, {max_headers} headers; time: {handshake} for a \
         handshake, {frame} for a frame, {message} for a message, {idle} without a call",
        show_size(*max_unfinished_bytes as u64),
        show_size(u64::from(*max_header_bytes)),
    )
}
