//! The clock of write ids.

use std::time::{SystemTime, UNIX_EPOCH};

/// The time of day in microseconds, which the numbers of write ids follow.
#[expect(
    clippy::disallowed_methods,
    reason = "it only orders the sessions of different machines by age"
)]
pub fn micros_of_day() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(0))
}
