//! Detects overload by whether a method's oldest calls would be answered too late. The scheduler
//! checks this at the start of each poll (`scheduler/prune.rs`). PURE (no clock, IO or async).
//!
//! A long queue alone is not overload: a bulk job, a closed loop or a short burst is best served in
//! FIFO order. But if calls reach the front only as their callers give up, the upstream's work is
//! wasted, so the newest calls are then sent first (adaptive LIFO). The state spans the method's
//! partitions, because each partition may hold only one call.
//!
//! For example, suppose that replies take 50 ms, and the oldest call has waited for 960 of the
//! 1,000 ms of its timeout. That call is *late*, and the method is overloaded for the next 240 ms.

use std::time::{Duration, Instant};

use crate::batch::{
    Held, admit::leavers::CancelTimes, settings::after, window::latency::SmoothedLatency,
};

/// During overload, a call is late if its remaining time is within this multiple of
/// `SmoothedLatency::latest`, the latency that hardly any reply exceeds.
const MARGIN: f64 = 1.5;
/// After a call is found late, overload lasts for this fraction of that call's wait.
const LASTS_OF_WAIT: f64 = 0.25;
/// A call is shed by `Lateness::is_hopeless` only once it has waited for this multiple of its
/// remaining time.
const MIN_WAITED_PER_REMAINING: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Lateness {
    /// The latency of answered batches, and of failed ones that took longer than the mean.
    latency: SmoothedLatency,
    /// The latency of answered batches only. A hung batch may fail long after its callers have
    /// timed out, and so raise `latency` above the time that any call waits.
    answered: SmoothedLatency,
    pub(crate) leavers: CancelTimes,
    overloaded_until: Option<Instant>,
    /// The arrival time of the latest call that was found late.
    horizon: Option<Instant>,
}

impl Lateness {
    /// Records a batch that ended after `elapsed`. Without an `rtt`, `elapsed` is only a lower
    /// bound on the latency, so it is used only if it exceeds the mean.
    pub(crate) fn learn(&mut self, rtt: Option<Duration>, elapsed: Duration) {
        if let Some(rtt) = rtt {
            self.answered.learn(rtt);
        }
        if rtt.is_some() || elapsed > self.latency.mean() {
            self.latency.learn(rtt.unwrap_or(elapsed));
        }
    }

    /// Returns the arrival time of the latest late call while overload lasts, and otherwise `None`.
    /// The scheduler treats windows as having waited only since then, so those not served since
    /// then rank equally.
    pub(crate) fn horizon(&self, now: Instant) -> Option<Instant> {
        if Some(now) < self.overloaded_until {
            self.horizon
        } else {
            None
        }
    }

    /// Returns whether the `oldest` call of a window would be answered too late. If so, starts or
    /// extends the overload.
    pub(crate) fn judge<T>(&mut self, now: Instant, oldest: &Held<T>) -> bool {
        let likely = self.latency.mean();
        let safe = likely.max(self.latency.latest()).mul_f64(MARGIN);
        // Without overload, an even chance of a timely reply is enough, since all calls may still
        // be served in order.
        let needed = if self.horizon(now).is_some() {
            safe
        } else {
            likely
        };
        let waited = now.saturating_duration_since(oldest.arrived);
        let leaves_within = |time| match oldest.deadline {
            Some(deadline) => deadline <= after(now, time),
            None => self.leavers.leaves(waited, time),
        };
        // If a call is late although it has hardly waited, its timeout is simply too short, and
        // LIFO would not help. So require a wait of half the mean latency. Unanswered batches can
        // inflate that mean, so half the latency of answered batches is also enough once the call
        // has used up half of its time.
        let has_waited =
            waited > likely / 2 || waited > self.answered.mean() / 2 && leaves_within(waited);
        let is_late = has_waited && leaves_within(needed);
        if is_late {
            self.overloaded_until = Some(after(now, waited.mul_f64(LASTS_OF_WAIT)));
            self.horizon = Some(oldest.arrived);
        }
        is_late
    }

    /// Returns whether the call should be shed: its remaining time is at most half the mean
    /// latency, and at most `1 / MIN_WAITED_PER_REMAINING` of the time that it has waited.
    pub(crate) fn is_hopeless<T>(&self, now: Instant, held: &Held<T>) -> bool {
        let needed = (self.latency.mean() / 2)
            .min(now.saturating_duration_since(held.arrived) / MIN_WAITED_PER_REMAINING);
        held.deadline
            .is_some_and(|deadline| deadline <= now + needed)
    }
}
