//! Finds the calls that were sent, and failed only because the limit had held them. It serves reports.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::leavers::Leavers;
use crate::batch::{Held, window::hold::MIN_HOLD_TO_GIVE_UP};

/// A hold below the timeout divided by this is not recorded, so that most batches allocate nothing.
const NEGLIGIBLE_OF_TIMEOUT: u32 = 50;
/// A server's timer may end a call this long before its deadline.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// A batch that is unanswered after this multiple of the latest reply's time shows that time to be outdated.
const OUTDATED_OF_REPLY: f64 = 1.5;

/// A call that the limit held before its batch left.
#[derive(Debug)]
pub(crate) struct Delayed {
    /// Its index in the batch.
    pub(crate) place: usize,
    hold: Duration,
    linger: Duration,
    /// The time that it had left when it was sent.
    left: Option<Duration>,
}

impl Delayed {
    /// The delayed calls among the `entries` that leave `now`, and would have waited for the `linger` anyway.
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

    /// Whether it ran out of time in a batch that ended after `took`, and would not have without its hold.
    /// A reply `needs` this time.
    pub(crate) fn is_late(
        &self,
        took: Duration,
        needs: Duration,
        has_left: bool,
        leavers: &Leavers,
    ) -> bool {
        match self.left {
            Some(left) => left <= needs.min(took + TIMER_SLACK) && needs < left + self.hold,
            None => has_left && leavers.leaves(self.linger + needs, self.hold),
        }
    }
}

/// How long the latest success of a kind of call took, in microseconds; 0 while unknown.
#[derive(Debug, Default)]
pub(crate) struct ReplyTime(AtomicU64);

impl ReplyTime {
    pub(crate) fn on_success(&self, took: Duration) {
        self.0.store(took.as_micros() as u64, Relaxed);
    }

    /// What a batch would have needed that had not succeeded after `took`. `None` if the server may be slower
    /// than any deadline.
    pub(crate) fn on_failure(&self, took: Duration) -> Option<Duration> {
        let latest = Duration::from_micros(self.0.load(Relaxed));
        if took >= latest.mul_f64(OUTDATED_OF_REPLY) {
            self.0.store(0, Relaxed);
            return None;
        }
        Some(latest.max(took))
    }
}
