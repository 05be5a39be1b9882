//! Detects *late* calls, which were sent but failed only because the limit had delayed them.
//! `in_flight.rs` counts them for the proxy's warnings and `/plan`; scheduling does not use the
//! result.
//!
//! A call's *hold* is its wait in the window beyond the linger. Suppose that a call with a timeout
//! of 100 ms is held for 80 ms, and a reply takes 50 ms. The call is late, because it would have
//! succeeded without the hold. If a reply takes 150 ms, the call would have failed anyway.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::leavers::CancelTimes;
use crate::batch::{Held, window::hold::MIN_HOLD_TO_GIVE_UP};

/// A hold is ignored unless it exceeds the call's remaining time divided by this. Most batches
/// therefore allocate no list of delayed calls.
const NEGLIGIBLE_OF_TIMEOUT: u32 = 50;
/// A server's timer may end a call this long before its deadline.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// If a batch fails after this multiple of the latest success's latency, that latency is outdated.
const OUTDATED_OF_REPLY: f64 = 1.5;

/// A call that the limit held before its batch left.
#[derive(Debug)]
pub(crate) struct Delayed {
    /// The call's index in the batch.
    pub(crate) place: usize,
    hold: Duration,
    linger: Duration,
    /// The time to the call's deadline when it was sent; `None` if it has no deadline.
    left: Option<Duration>,
}

impl Delayed {
    /// Returns the calls among `entries`, which are sent `now`, whose hold is not negligible. The
    /// `linger` is not part of the hold, because the calls would have waited for it anyway.
    pub(crate) fn among<T>(entries: &[Held<T>], now: Instant, linger: Duration) -> Vec<Self> {
        let delayed = entries.iter().enumerate().map(|(place, held)| Self {
            place,
            hold: now
                .saturating_duration_since(held.arrived)
                .saturating_sub(linger),
            linger,
            left: held.deadline.map(|at| at.saturating_duration_since(now)),
        });
        delayed.filter(Self::is_notable).collect()
    }

    fn is_notable(&self) -> bool {
        self.hold
            > self
                .left
                .map_or(MIN_HOLD_TO_GIVE_UP, |left| left / NEGLIGIBLE_OF_TIMEOUT)
    }

    /// Returns whether the call ran out of time, and would have succeeded without its hold. Its
    /// batch ended after `took`, and `needs` is the estimated latency of a successful reply.
    ///
    /// A call without a deadline is late if its caller `has_left`, and callers typically give up
    /// within the time that the hold added.
    pub(crate) fn is_late(
        &self,
        took: Duration,
        needs: Duration,
        has_left: bool,
        leavers: &CancelTimes,
    ) -> bool {
        match self.left {
            Some(left) => left <= needs.min(took + TIMER_SLACK) && needs < left + self.hold,
            None => has_left && leavers.leaves(self.linger + needs, self.hold),
        }
    }
}

/// The latency of a kind's latest successful batch, in microseconds; 0 while unknown.
#[derive(Debug, Default)]
pub(crate) struct ReplyTime(AtomicU64);

impl ReplyTime {
    pub(crate) fn on_success(&self, took: Duration) {
        self.0.store(took.as_micros() as u64, Relaxed);
    }

    /// Estimates how long a success would have taken, for a batch that failed or timed out after
    /// `took`. Returns `None` if the stored latency is unknown or outdated, since the server may
    /// then be slower than any deadline.
    pub(crate) fn on_failure(&self, took: Duration) -> Option<Duration> {
        let latest = Duration::from_micros(self.0.load(Relaxed));
        if took >= latest.mul_f64(OUTDATED_OF_REPLY) {
            self.0.store(0, Relaxed);
            return None;
        }
        Some(latest.max(took))
    }
}
