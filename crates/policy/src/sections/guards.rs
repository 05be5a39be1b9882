//! The `guards` section: what clients may use of a listener.

use std::time::Duration;

use super::guard_limits::Guards;
use crate::{
    keys::GUARDS,
    yaml::{Found, Section, show_duration, show_size},
};

const COUNT_MOST: u64 = 10_000_000;
/// Less would leave no room for the headers that every gRPC call has.
const HEADER_BYTES_BOUNDS: (u64, u64) = (1 << 10, 1 << 20);
const UNFINISHED_BOUNDS: (u64, u64) = (1 << 20, 64 << 30);
const TIME_BOUNDS: (Duration, Duration) = (
    Duration::from_millis(10),
    Duration::from_secs(30 * 24 * 3_600),
);

/// Reads the section in `top`; the defaults if there is none.
pub(super) fn read(top: &Section<'_>, found: &mut Found) -> Guards {
    let default = Guards::default();
    let section = top.part("guards", &GUARDS, found);
    let mut number = |key: &str, default: usize| {
        let told = section.count_to(key, COUNT_MOST, found);
        told.map_or(default, |told| usize::try_from(told).unwrap_or(usize::MAX))
    };
    let max_connections = number("max_connections", default.max_connections);
    let max_streams_total = number("max_streams_total", default.max_streams_total);
    let max_headers = number("max_headers", default.max_headers);
    let mut small = |key: &str, default: u32| {
        let told = number(key, default as usize);
        u32::try_from(told).expect("at most ten millions")
    };
    let max_streams = small("max_streams", default.max_streams);
    let max_control_frames = small("max_control_frames", default.max_control_frames);
    let max_resets = small("max_resets", default.max_resets);
    let mut size = |key: &str, default: usize, bounds: (u64, u64)| {
        section.size_in(key, (default as u64, bounds), found)
    };
    let header_bytes = size(
        "max_header_bytes",
        default.max_header_bytes as usize,
        HEADER_BYTES_BOUNDS,
    );
    let unfinished_bytes = size(
        "max_unfinished_bytes",
        default.max_unfinished_bytes,
        UNFINISHED_BOUNDS,
    );
    let mut time = |key: &str, default: Duration| {
        let told = section.duration_in(key, TIME_BOUNDS, found);
        told.unwrap_or(default)
    };
    Guards {
        max_connections,
        max_streams,
        max_streams_total,
        max_header_bytes: u32::try_from(header_bytes).expect("at most a mebibyte"),
        max_headers,
        max_unfinished_bytes: unfinished_bytes,
        max_control_frames,
        max_resets,
        handshake_timeout: time("handshake_timeout", default.handshake_timeout),
        frame_timeout: time("frame_timeout", default.frame_timeout),
        message_timeout: time("message_timeout", default.message_timeout),
        idle_timeout: time("idle_timeout", default.idle_timeout),
    }
}

/// The guards in words, for `ferry check`.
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
