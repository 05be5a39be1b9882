//! What one client may take of a listener: the bounds in the policy's `guards`.
//!
//! A well-behaved client comes near none of them. Together they keep any other client from
//! taking what others need.

use std::time::Duration;

/// How many connections may still be open after they were asked to leave. Most of them are
/// gone in a moment.
const LEAVING: usize = 512;

/// The bounds; the defaults hold where the policy does not say otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guards {
    /// Connections open at once on one listener. Past it, the one that has been idle longest
    /// makes room, if any is idle. See [`Guards::most_open`].
    pub max_connections: usize,
    /// Streams open at once on one connection.
    pub max_streams: u32,
    /// Streams open at once on one listener. Past it, a connection that has more than its
    /// share is refused further ones. It also bounds the room that connections keep for
    /// streams that have ended.
    pub max_streams_total: usize,
    /// Most bytes that the headers of a call may have, as HTTP/2 counts them.
    pub max_header_bytes: u32,
    /// Most headers that a call may have.
    pub max_headers: usize,
    /// Bytes that one listener holds of calls whose message has not come whole, and of ferry's
    /// own answers that have not been read. Past it, a connection that has more than its share
    /// is refused.
    pub max_unfinished_bytes: usize,
    /// Frames a second that carry nothing, beyond those that the client's calls pay for.
    pub max_control_frames: u32,
    /// Calls a second that may be reset as soon as they are made, beyond one for each call
    /// that is left alone.
    pub max_resets: u32,
    /// How long a client may take for its TLS handshake, and as long again to show that it
    /// speaks HTTP/2.
    pub handshake_timeout: Duration,
    /// How long a frame or a header block that has begun may take to come whole.
    pub frame_timeout: Duration,
    /// How long a message that ferry itself reads may take, counted from the call's headers.
    pub message_timeout: Duration,
    /// How long a connection may stay open without a call.
    pub idle_timeout: Duration,
}

impl Default for Guards {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            // The usual default of 200 is too few for a client that
            // multiplexes thousands of calls.
            max_streams: 10_000,
            max_streams_total: 100_000,
            max_header_bytes: 16 << 10,
            max_headers: 256,
            max_unfinished_bytes: 256 << 20,
            max_control_frames: 1_000,
            max_resets: 100,
            handshake_timeout: Duration::from_secs(10),
            frame_timeout: Duration::from_secs(10),
            message_timeout: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(3_600),
        }
    }
}

impl Guards {
    /// Most connections that can be open on a listener, including those that were asked to
    /// make room for others and have not left yet.
    #[must_use]
    pub fn most_open(&self) -> usize {
        let leaving = self.max_connections.min(LEAVING);
        self.max_connections.saturating_add(leaving)
    }

    /// The highest `max_connections` with which no more than `most` are ever open.
    #[doc(hidden)]
    pub fn connections_of(most: usize) -> usize {
        (most / 2).max(most.saturating_sub(LEAVING))
    }

    /// How often a connection is checked for anything that has taken too long.
    #[doc(hidden)]
    pub fn check_interval(&self) -> Duration {
        let least = self.frame_timeout.min(self.idle_timeout) / 2;
        least.clamp(Duration::from_millis(5), Duration::from_secs(1))
    }
}
