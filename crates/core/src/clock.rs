//! The clock of everything that is not pure; the pure cores take `now` as an argument.

use std::time::{Duration, Instant};

use tokio::time::{timeout, timeout_at};

/// A timer that fires so late shows that this process stood still.
pub const STANDSTILL: Duration = Duration::from_secs(1);

/// The present time by tokio's clock, which a test can pause.
#[inline]
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The `answer`, if it comes by `deadline`.
///
/// After a standstill of this process all timers fire at once, before anybody has read what came
/// meanwhile. The answer then has a moment more.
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
