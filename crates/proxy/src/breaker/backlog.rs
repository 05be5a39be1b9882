//! Whether the upstream keeps up with single calls, as their waits show. PURE.

use std::time::{Duration, Instant};

/// A call that has waited this long shows a backlog. That finding holds for the second time.
const BACKLOGGED_AFTER: Duration = Duration::from_millis(250);
const BACKLOGGED_FOR: Duration = Duration::from_secs(1);
/// A call shows overload once it has waited this long, and for this many latencies of a single call.
/// A slow server alone causes shorter waits.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);
const OVERLOAD_LATENCIES: u32 = 4;
/// The newest latency is one part in this number of the mean.
const SMOOTHING: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    until: Option<Instant>,
    /// The mean latency of batches of one.
    latency: Option<Duration>,
}

impl Backlog {
    /// Notes that a call has `waited`. Returns whether there is a backlog.
    pub(crate) fn on_wait(&mut self, now: Instant, waited: Duration) -> bool {
        if waited >= BACKLOGGED_AFTER {
            self.until = Some(now + BACKLOGGED_FOR);
        }
        self.until.is_some_and(|until| now < until)
    }

    pub(super) fn on_latency(&mut self, took: Duration) {
        let mean = self.latency.unwrap_or(took);
        self.latency = Some((mean * (SMOOTHING - 1) + took) / SMOOTHING);
    }

    /// Patient callers are shed late or never, so their wait must show overload too.
    pub(super) fn is_overload(&self, waited: Duration) -> bool {
        self.latency
            .is_some_and(|latency| waited >= OVERLOAD_WAIT.max(latency * OVERLOAD_LATENCIES))
    }
}
