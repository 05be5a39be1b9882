//! The clock and a timeout helper for the async drivers. The pure modules take `now` as an argument
//! instead.

use std::time::{Duration, Instant};

use tokio::time::{timeout, timeout_at};

/// If a timer fires this late, the whole process is assumed to have been paused.
pub const STANDSTILL: Duration = Duration::from_secs(1);

/// Returns the current time by tokio's clock, which a test can pause.
#[inline]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Waits for `answer` until `deadline`, and returns `None` if it times out.
///
/// After a pause of this process, all timers fire at once, before the replies that arrived
/// meanwhile have been read. So if the timer fires at least [`STANDSTILL`] late, `answer` gets
/// another `STANDSTILL` to complete.
pub async fn answered_by<F: Future + Unpin>(
    deadline: tokio::time::Instant,
    mut answer: F,
) -> Option<F::Output> {
    if let Ok(answer) = timeout_at(deadline, &mut answer).await {
        return Some(answer);
    }
    match deadline.elapsed() >= STANDSTILL {
        true => timeout(STANDSTILL, answer).await.ok(),
        false => None,
    }
}
