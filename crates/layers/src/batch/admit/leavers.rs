//! Estimates how long a method's callers wait if they send no deadline, from the waits of those
//! that cancelled. `schedule/lateness.rs` and `late.rs` use the estimate. PURE (no clock, IO or
//! async).
//!
//! The estimate is not a deadline: a hedging client cancels early, while the next caller may wait
//! for ever. It can therefore change the order of calls, but never sheds one. A call that has
//! outlasted all recorded waits is not expected to be cancelled.

use std::time::Duration;

/// The number of waits that are remembered.
const REMEMBERED: usize = 32;
/// Cancellation is likely in a span of time if at least one in this many recorded waits ended in
/// it.
const TYPICAL_ONE_IN: usize = 8;
/// The factor by which the waits of callers with the same timer may differ.
const TIMER_SPREAD: f64 = 1.05;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CancelTimes {
    /// A ring buffer of the latest waits that ended in cancellation, in seconds.
    waits: [f32; REMEMBERED],
    count: usize,
}

impl CancelTimes {
    pub(crate) const fn add(&mut self, waited: Duration) {
        self.waits[self.count % REMEMBERED] = waited.as_secs_f32();
        self.count += 1;
    }

    /// Returns whether a caller that has already `waited` is likely to cancel `within` the given
    /// time.
    pub(crate) fn leaves(&self, waited: Duration, within: Duration) -> bool {
        let span = waited.as_secs_f64() / TIMER_SPREAD..=(waited + within).as_secs_f64();
        let known = &self.waits[..self.count.min(REMEMBERED)];
        let alike = known
            .iter()
            .filter(|wait| span.contains(&f64::from(**wait)))
            .count();
        alike > 0 && alike * TYPICAL_ONE_IN >= known.len()
    }
}
