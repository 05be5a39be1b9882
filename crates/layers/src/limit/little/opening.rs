//! Computes the default rule's higher limits for full batches and for calls that cannot merge. PURE
//! (no clock, IO or async).
//!
//! Neither gains anything by waiting in ferry. So for calls that cannot merge, the limit *opens*
//! while the upstream is not congested: they may exceed it. Full batches may exceed it only if
//! entries have a cost and the upstream works in parallel.

use super::{FLAT_REPLIES, Little, silence::MIN_IN_FLIGHT_FOR_EVIDENCE};
use crate::limit::{Profile, Rule as _};

/// Factor by which full batches may exceed the limit, while the upstream has spare workers and
/// entries have a cost.
const SPREAD: f64 = 3.0;

impl Little {
    /// Returns the limit for a full batch.
    pub(super) fn full_limit(&self) -> f64 {
        let is_futile = self.is_costly() && self.full_entries() == 1;
        if is_futile && self.latency.is_parallel() {
            return self.unmerged_limit();
        }
        if self.has_spare_workers() && self.per_entry() > 0.0 && self.narrowing.width().is_none() {
            return self.unmerged_limit().min(self.limit() * SPREAD);
        }
        self.limit()
    }

    /// Returns the limit for calls that cannot merge.
    pub(super) fn unmerged_limit(&self) -> f64 {
        if self.is_congested() && self.silence.is_in_doubt() && !self.claims.has_cheap_entries() {
            return self
                .limit()
                .max(MIN_IN_FLIGHT_FOR_EVIDENCE.into())
                .min(self.most());
        }
        // With cheap entries the limit never opens, since the server may be able to carry its load
        // only in batches.
        if self.is_congested() || self.claims.has_cheap_entries() || !self.tuning.opens {
            return self.free_limit();
        }
        if self.is_flat_for(FLAT_REPLIES) {
            return self.most();
        }
        // Allow one request for each of the profile's workers, and a waiting one for all workers
        // but one.
        let opening = |profile: Profile| 2.0 * f64::from(profile.concurrency()) - 1.0;
        let opening = self.claims.profile().map_or(f64::MAX, opening);
        opening.max(self.free_limit()).min(self.most())
    }
}
