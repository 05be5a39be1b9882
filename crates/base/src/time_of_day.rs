//! Reads the wall clock, mainly for write ids, whose sequence numbers follow it.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the time since the Unix epoch in microseconds, or 0 if the clock is set before the
/// epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "it only orders the sessions of different machines by age"
)]
pub fn micros_of_day() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(0))
}
