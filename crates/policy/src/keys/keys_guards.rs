//! The keys of a policy's `guards` section.

use super::{
    Keys,
    Takes::{Count, Duration, Size},
    key,
};

pub(crate) static GUARDS: Keys = Keys::any_of(&[
    key(
        "max_connections",
        Count,
        "The most connections of a listener.",
    ),
    key(
        "max_streams",
        Count,
        "The most calls that one connection may have open.",
    ),
    key(
        "max_streams_total",
        Count,
        "The most calls that all connections of a listener may have open together.",
    ),
    key(
        "max_header_bytes",
        Size,
        "The most bytes of headers in a call.",
    ),
    key("max_headers", Count, "The most headers in a call."),
    key(
        "max_unfinished_bytes",
        Size,
        "The most bytes that a listener may hold of messages still arriving and of ferry's own \
         answers that clients have not read.",
    ),
    key(
        "max_control_frames",
        Count,
        "The most control frames that a connection may send in a second.",
    ),
    key(
        "max_resets",
        Count,
        "The most calls in a second that a connection may reset right after making them.",
    ),
    key(
        "handshake_timeout",
        Duration,
        "How long a client may take for its TLS handshake, and again to start HTTP/2.",
    ),
    key(
        "frame_timeout",
        Duration,
        "How long a frame may take to arrive once it has begun.",
    ),
    key(
        "message_timeout",
        Duration,
        "How long a message may take to arrive, counted from its call's headers.",
    ),
    key(
        "idle_timeout",
        Duration,
        "How long a connection may stay open without a call.",
    ),
]);
