//! Tracks a window's unanswered batches, and computes when the next batch may follow them. Used by
//! `schedule/paced.rs`, under a limit algorithm that paces batches. PURE.
//!
//! For example, with a floor of one and a gap of 5 ms, the first batch is sent at once. A partial
//! batch follows it after 5 ms, or as soon as its reply arrives. A call's deadline may bring that
//! time forward: the latest time at which a call is sent is its *last chance*.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::batch::settings::after;
use crate::limit::{LOST_AFTER, Pacing};

/// A window [at the floor](Pacing::is_at_floor) waits this fraction of its callers' timeout for a
/// reply, and then sends its next batch anyway. If only the one batch hangs, the waiting callers
/// can still be answered in time.
const PATIENCE_OF_TIMEOUT: f64 = 0.7;
/// The minimum gap behind overdue batches while the upstream shows no queue. Otherwise `LOST_AFTER`
/// applies.
const PASS_AFTER: Duration = Duration::from_millis(100);
/// Before the first reply, a call is held for at most this fraction of its timeout. So is a full
/// batch, if the latest reply showed no queue.
const COLD_OF_TIMEOUT: f64 = 0.35;
/// Cap on the number of calls by which `Pacing::scout_gap` is multiplied. A scout that followed its
/// batch any later would meet a different queue at the upstream.
const MAX_SCOUT_GAPS: usize = 24;
/// A call may always be held for `Pacing::lead` divided by this. So calls whose deadlines leave no
/// time to wait still merge, into about this many batches per round trip.
const URGENT_BATCHES: u32 = 10;

/// The pacing state of one window.
#[derive(Debug, Default)]
pub(crate) struct Cadence {
    /// The send times of the unanswered batches, oldest first. A batch is removed when it ends, or
    /// when a later batch is served.
    unanswered: VecDeque<Instant>,
    /// Whether the next batch is to be a scout.
    pub(crate) owes_scout: bool,
    /// Whether the last batch left behind calls that had waited out the same linger. They need not
    /// linger again.
    pub(crate) was_split: bool,
    /// The number of calls in the last batch.
    calls: usize,
    /// Whether the last poll found the window waiting for the pace.
    pub(crate) is_waiting: bool,
    /// When the window's latest wait for the pace ended.
    waited_until: Option<Instant>,
}

impl Cadence {
    pub(crate) fn on_sent(&mut self, now: Instant, calls: usize) {
        self.unanswered.push_back(now);
        self.calls = calls;
    }

    /// Returns when the scout may be sent, or `None` if no scout is owed or no batch is unanswered.
    pub(crate) fn scout_at(&self, pacing: &Pacing) -> Option<Instant> {
        let gap = pacing.scout_gap * self.calls.min(MAX_SCOUT_GAPS) as u32;
        self.owes_scout
            .then_some(after(*self.unanswered.back()?, gap))
    }

    /// Records the end of the batch that was sent at `sent`. If it `was_served`, also forgets all
    /// earlier batches: they were overtaken, so they cannot be waiting in a queue.
    pub(crate) fn on_ended(&mut self, sent: Instant, was_served: bool) {
        let place = self.unanswered.partition_point(|at| *at < sent);
        if self.unanswered.get(place) == Some(&sent) {
            self.unanswered.remove(place);
        }
        if was_served {
            self.unanswered.drain(..place);
        }
    }

    /// Returns since when an entry that arrived at `arrived` has waited for something other than
    /// the pace. A wait for the pace is ferry's choice and no sign of overload, so it does not
    /// count towards shedding.
    pub(crate) fn blocked_since(&mut self, now: Instant, arrived: Instant) -> Instant {
        if std::mem::take(&mut self.is_waiting) {
            self.waited_until = Some(now);
        }
        self.waited_until
            .map_or(arrived, |until| until.max(arrived))
    }

    /// Returns whether no batch is unanswered and no scout is owed, so that the pace has no effect.
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered.is_empty() && !self.owes_scout
    }

    /// Returns whether fewer batches are unanswered than the floor. The next batch may then be sent
    /// whatever the pace.
    pub(crate) fn is_below_floor(&self, pacing: &Pacing) -> bool {
        self.unanswered.len() < pacing.floor
    }

    /// Returns when a call that arrived at `arrived` must be sent, whatever the pace, to be
    /// answered within its `timeout`. Returns `None` if no batch is unanswered, or if `pacing`
    /// allows no such exception.
    pub(crate) fn last_chance(
        &self,
        pacing: &Pacing,
        arrived: Instant,
        timeout: Duration,
        is_full: bool,
    ) -> Option<Instant> {
        // The calls of a burst share one last chance, and must not all be sent then. So from
        // `most_urgent` unanswered batches on, treat a full batch like a partial one.
        let is_full = is_full && self.unanswered.len() < pacing.most_urgent;
        let spare = match pacing.lead {
            Some(lead) => timeout.saturating_sub(lead).max(lead / URGENT_BATCHES),
            None if pacing.is_cold || is_full && pacing.is_flat => timeout.mul_f64(COLD_OF_TIMEOUT),
            None => return None,
        };
        let last = *self.unanswered.back()?;
        // Count a partial batch's wait from the previous batch at the earliest, so that calls
        // accumulate. A full batch would gain nothing from that.
        let since = if is_full { arrived } else { arrived.max(last) };
        Some(after(since, spare))
    }

    /// Returns when the next partial batch may be sent, unless a batch ends earlier. `timeout` is
    /// the callers' timeout.
    pub(crate) fn next_at(
        &self,
        now: Instant,
        pacing: &Pacing,
        timeout: Option<Duration>,
    ) -> Instant {
        let (Some(&oldest), Some(&last)) = (self.unanswered.front(), self.unanswered.back()) else {
            return now;
        };
        // A single overdue batch may just hang. But if several are unanswered, they suggest a queue
        // that no reply has shown yet, so back off exponentially.
        let is_late = |usual: Duration| self.unanswered.len() > 1 && after(oldest, usual) < now;
        let mut gap = pacing.gap;
        if pacing.overdue.is_some_and(is_late) {
            let first = pacing.lead.map_or(LOST_AFTER, |_| PASS_AFTER);
            gap = gap.max(first).max(2 * (last - oldest));
        }
        if pacing.is_at_floor {
            gap = gap.max(timeout.map_or(LOST_AFTER, |all| all.mul_f64(PATIENCE_OF_TIMEOUT)));
        }
        after(last, gap)
    }
}
