//! Computes the [`Pacing`] by which the scheduler spaces a window's batches under the default rule.
//! PURE (no clock, IO or async).
//!
//! Normally a partial batch waits only for the gap from `partial_gap`. This file adds two
//! exceptions:
//!
//! - *Caution.* A slow reply may mean that the upstream is *crowded*: it has one worker, and other
//!   proxies have filled its queue. The window then stays at its floor.
//! - *Lead.* While replies are flat (show almost no queueing delay), a call is sent just in time
//!   for its deadline, even if the window would otherwise still wait.

use std::time::Duration;

use super::{FLAT_REPLIES, Little, Phase, target::MAX_TARGET_OF_TIMEOUT};
use crate::limit::{Pacing, Rule as _};

/// The lead: how long before its deadline a call must be sent, as a multiple of the unloaded
/// latency.
const LEAD_OF_UNLOADED: f64 = 1.15;
/// Number of consecutive flat replies needed before the lead applies. One is not enough, because
/// the first reply sets the least latency, and so is flat even behind a fleet's queue.
const FLAT_REPLIES_FOR_LEAD: u32 = 2;
/// Maximum number of full batches above the limit that may be sent together to meet their
/// deadlines. Further ones follow one at a time.
const URGENT_ABOVE_LIMIT: usize = 4;
/// Number of consecutive flat replies that end the caution while a scout is unanswered, in place of
/// [`FLAT_REPLIES`]. The scout may be waiting in a queue that no reply has shown yet.
const FLAT_REPLIES_WITH_SCOUT: u32 = 12;

impl Little {
    /// Returns whether further batches might lengthen a queue at a single worker. A proxy that has
    /// the upstream to itself sees the whole queue, so it needs no caution until one of its
    /// requests has waited for another.
    fn needs_caution(&self) -> bool {
        !self.latency.is_parallel() && (!self.is_alone || self.has_one_worker(1))
    }

    /// Returns whether the upstream seems to have one worker, because at least `waits` requests
    /// have waited for the previous one. Returns false while shortcuts are common: cache hits need
    /// no worker, so they always gain from more batches in flight.
    pub(super) fn has_one_worker(&self, waits: u32) -> bool {
        self.latency.waits() >= waits && !self.latency.least.are_shortcuts_common()
    }

    /// Returns whether the upstream may be crowded, and the latest latency exceeds the fraction
    /// `of_timeout` of the callers' timeout. Even the lowest latency that this proxy has seen may
    /// include other proxies' queue.
    pub(super) fn may_be_crowded(&self, of_timeout: f64) -> bool {
        self.needs_caution() && self.latency.last() > of_timeout * self.timeout.seconds()
    }

    /// Returns the pacing that decides when a window may send its next batch.
    pub(super) fn window_pacing(&self) -> Pacing {
        let (tuning, latency) = (&self.tuning, &self.latency);
        // A proxy that has the upstream to itself is cautious too, as long as flat replies can end
        // the caution. That is a gentler start than having no caution at all.
        let awaits_flat = !self.claims.has_free_entries() && !latency.least.are_shortcuts_common();
        let is_cautious = tuning.slow_of_timeout.is_finite()
            && (self.needs_caution() || awaits_flat && !latency.is_parallel());
        let is_first = self.phase == Phase::Cold && self.limit <= self.bounds.min();
        let flat_replies = if self.entry_cost.awaits_scout() {
            FLAT_REPLIES_WITH_SCOUT
        } else {
            FLAT_REPLIES
        };
        let is_crowded = is_cautious
            && latency.last() > tuning.slow_of_timeout * self.timeout.seconds()
            && !self.is_flat_for(flat_replies);
        let lead = LEAD_OF_UNLOADED * latency.unloaded().unwrap_or(0.0);
        let mut pacing = Pacing {
            floor: self.bounds.min() as usize,
            gap: self.partial_gap(),
            overdue: latency.overdue_after().filter(|_| is_cautious),
            is_at_floor: is_first || is_crowded,
            lead: self
                .is_flat_for(FLAT_REPLIES_FOR_LEAD)
                .then(|| Duration::from_secs_f64(lead)),
            is_cold: self.phase == Phase::Cold && self.is_flat_for(0),
            is_flat: self.is_flat_for(1),
            most_urgent: self.limit() as usize + URGENT_ABOVE_LIMIT,
            is_probing: !self.claims.has_cheap_entries() && !self.entry_cost.is_known(),
            scout_gap: self.scout_gap(),
            full: self.full_entries(),
            scout_from: self.scout_from(),
            lacks_scout: self.may_scout()
                && !self.entry_cost.is_known()
                && !self.entry_cost.awaits_scout(),
        };
        if let Some(gap) = self.group_commit.gap().map(Duration::from_secs_f64) {
            pacing.gap = if pacing.is_at_floor {
                gap
            } else {
                gap.min(pacing.gap)
            };
            pacing.overdue = None;
            pacing.is_at_floor = false;
        }
        pacing
    }

    /// Returns the pacing for batches of equal reads, which send no scouts.
    ///
    /// A request that is alone in flight gets a flat reply from a single worker too. So at an
    /// upstream that may be crowded, a second batch first tests for parallel work, as a scout
    /// would. Further batches wait for a reply.
    pub(super) fn unscouted_pacing(&self) -> Pacing {
        let mut pacing = self.window_pacing();
        if self.may_be_crowded(self.tuning.slow_of_timeout) && !self.latency.has_overlapped() {
            pacing.overdue = Some(Duration::ZERO);
            // Keep the lead only if replies are so slow that a call has no time to wait for one.
            pacing.lead = pacing
                .lead
                .filter(|_| self.may_be_crowded(MAX_TARGET_OF_TIMEOUT));
        }
        pacing
    }
}
