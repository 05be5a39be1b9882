//! Decides when a window is due, and how large its batch may be, if the limit's algorithm paces
//! batches, as `little` does. The scheduler calls this through `Discipline`. PURE (no clock, IO or
//! async).
//!
//! A window is due when the pace has elapsed since its last unanswered batch, when it is full, or
//! at its first call's *last chance*: the latest time at which that call can be sent and still be
//! answered in time. A fixed window first waits for its linger, which an adaptive window ignores.
//! Calls that wait too long are shed from their windows, not on arrival.

use std::time::{Duration, Instant};

use super::discipline::DueInputs;
use crate::{
    batch::{
        Close, ClosedBy, Due, LatencyEstimate, Window,
        settings::{after, earlier},
        window::bounds::{Constraints, Scouting},
    },
    limit::{Pacing, Want},
};

/// A timer may fire this late, so calls that arrive this long after a linger's end still belong to
/// that linger.
const TIMER_SLACK: Duration = Duration::from_millis(2);
/// The fewest entries in one linger that suggest that batches of one are rare, so that a scout is
/// needed to measure a single call. Two calls may meet by chance.
const MERGED_BY_LINGER: u32 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Paced(pub(super) Pacing);

impl Paced {
    /// Returns when `window` is due. Sets `timer` to the window's last chance if that is earlier,
    /// because the window then qualifies for a higher limit.
    pub(super) fn due<T>(
        &self,
        window: &mut Window<T>,
        moment: &DueInputs,
        timer: &mut Option<Instant>,
    ) -> Due {
        // A scout skips the linger, or it would not meet the same upstream queue as the batch that
        // it follows. The rest of a split batch has already lingered.
        if window.closes() == Close::Adaptive
            || window.cadence.owes_scout
            || window.cadence.was_split
        {
            return self.due_by_pace(window, moment, timer);
        }
        let by_linger = window.due(moment.now, &moment.upstream);
        if !matches!(by_linger, Due::Now(_)) {
            return by_linger;
        }
        match self.due_by_pace(window, moment, timer) {
            Due::Now(ClosedBy::Ready | ClosedBy::Full) => by_linger,
            by_pace => by_pace,
        }
    }

    fn due_by_pace<T>(
        &self,
        window: &mut Window<T>,
        moment: &DueInputs,
        timer: &mut Option<Instant>,
    ) -> Due {
        let now = moment.now;
        let last_chance = self.last_chance(window);
        *timer = earlier(*timer, last_chance.filter(|at| *at > now));
        let due = if let Some(at) = window.cadence.scout_at(&self.0).filter(|at| *at > now) {
            Due::At(at)
        } else if last_chance.is_some_and(|at| at <= now) {
            Due::Now(ClosedBy::Deadline)
        } else if window.is_full() || window.count() >= u64::from(self.0.full) {
            Due::Now(ClosedBy::Full)
        } else if self.needs_no_gap(window) || window.cadence.owes_scout {
            Due::Now(ClosedBy::Ready)
        } else {
            match self.held_until(window, moment) {
                at if at <= now => Due::Now(ClosedBy::Ready),
                at => Due::At(at),
            }
        };
        window.cadence.is_waiting = matches!(due, Due::At(_));
        due
    }

    /// Returns when a partial batch may follow the unanswered batches of `window`.
    fn held_until<T>(&self, window: &Window<T>, moment: &DueInputs) -> Instant {
        let timeout = window.timeout().or(moment.batch_timeout);
        let paced = window.cadence.next_at(moment.now, &self.0, timeout);
        match (window.oldest(), moment.longest_hold) {
            (Some(oldest), Some(longest)) => paced.min(after(oldest, longest)),
            _ => paced,
        }
    }

    /// Returns the latest time at which the first call of `window` can be sent and still be
    /// answered in time, or `None` if no such time applies.
    fn last_chance<T>(&self, window: &Window<T>) -> Option<Instant> {
        let is_full = if self.0.lead.is_some() {
            window.is_full() || window.count() > u64::from(window.full_entries())
        } else {
            // A window that is temporarily limited to single calls is not treated as full, which
            // would send its calls sooner. The upstream may be unable to keep up with them
            // unbatched.
            window.is_full() && !window.is_capped_at_one()
        };
        window
            .cadence
            .last_chance(&self.0, window.leader()?, window.timeout()?, is_full)
    }

    /// Returns whether the next batch may ignore the pace: the window has fewer unanswered batches
    /// than the floor, or waiting cannot make the batch larger.
    fn needs_no_gap<T>(&self, window: &Window<T>) -> bool {
        window.cadence.is_below_floor(&self.0)
            || window.bounds.max_entries == 1
            || window.has_hot_key()
    }

    /// Returns whether the due batch may use the higher limit for calls that cannot merge.
    pub(super) fn is_unpaced<T>(&self, window: &Window<T>, closed_by: ClosedBy) -> bool {
        // Calls that are sent singly only for now keep the normal limit, since the upstream may be
        // unable to keep up with them unbatched.
        let is_capped_at_one =
            window.bounds.max_entries == 1 && !window.cadence.is_below_floor(&self.0);
        closed_by == ClosedBy::Deadline || self.needs_no_gap(window) && !is_capped_at_one
    }

    /// Adjusts `constraints` for a fixed linger, a last chance and scouting. `want` describes the
    /// permit that the batch was granted.
    pub(super) fn constrain<T>(
        &self,
        now: Instant,
        window: &mut Window<T>,
        constraints: &mut Constraints,
        want: Want,
        closed_by: ClosedBy,
    ) {
        let mut scout_from = self.0.scout_from;
        if window.closes() == Close::Fixed && !want.is_scout {
            let gathered =
                window.entries_within(window.settings.linger.saturating_add(TIMER_SLACK));
            let fitting = gathered.min(window.settings.max_entries.get());
            let gathered = constraints.rule.map_or(fitting, |size| {
                size.of_linger(now, fitting, window.timeout())
            });
            window.cadence.was_split = gathered < fitting;
            keep_linger_together(window, gathered, constraints);
            // The algorithm has not measured a single call, so it may mistake the work on entries
            // for queueing. Each delay would then make the next batch larger and slower, so a scout
            // is worth its risk.
            if self.0.lacks_scout && gathered >= MERGED_BY_LINGER {
                scout_from = Some(gathered);
            }
        }
        if closed_by == ClosedBy::Deadline
            && self.0.is_probing
            && let Some(size) = &mut constraints.rule
            && !size
                .linger
                .is_some_and(|bound| bound.is_overdue(now, window.timeout()))
        {
            // Lift the size bound: calls at their last chance cannot wait for the result of a small
            // probing batch. The exception is when a linger's earlier batch is overdue. A larger
            // batch would then fail too, and only a single call can end the cold start.
            size.most = u32::MAX;
        }
        constraints.scouting = if want.is_scout {
            Scouting::Scout
        } else {
            scout_from.map_or(Scouting::None, Scouting::From)
        };
    }

    /// Returns the latency estimate by which a backlogged `window` sheds calls that would be
    /// answered too late.
    pub(super) fn estimate<T>(&self, now: Instant, window: &Window<T>) -> LatencyEstimate {
        let mut estimate = window.in_flight.estimate(now);
        let are_entries_free = window.full_entries() > 1 && self.0.full == u32::MAX;
        if are_entries_free || !window.is_overloaded(now) {
            // Send calls that have an even chance of a timely reply. Either further entries cost
            // the upstream nothing, or all calls may still be served in order.
            estimate.latest = estimate.latest.min(window.in_flight.likely());
        }
        estimate
    }
}

/// Keeps the `gathered` entries of one linger in one batch, since the policy's aim may be to save
/// requests. `gathered` must already be capped to what their deadlines allow. The algorithm's size
/// bound applies only to the entries beyond them.
fn keep_linger_together<T>(window: &Window<T>, gathered: u32, constraints: &mut Constraints) {
    if u64::from(gathered) >= window.count() || gathered >= window.settings.max_entries.get() {
        constraints.rule = None;
    } else if let Some(size) = &mut constraints.rule {
        size.most = size.most.max(gathered);
    }
}
