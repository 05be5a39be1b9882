//! Seeds the default rule's estimates from a method's profile, and checks that profile against
//! replies. `claims.rs` holds the result of the check. PURE (no clock, IO or async).
//!
//! Entries count as *free* with `cheap_entries` or a serial profile, so the rule does not size
//! batches by their cost. If entries are costly after all, each batch grows larger than the last,
//! until all time out. The check exists to prevent that.

use super::{FLAT_REPLIES, Little, Phase, claims::Refutation, growth::LATE_OF_TIMEOUT};
use crate::limit::{Profile, Sample};

/// A profile with free entries is overruled once the entries of one batch take more than this
/// multiple of the target latency.
const REFUTED_OF_TARGET: f64 = 2.0;
/// While a profile is being checked, a latency above this fraction of the timeout can discard the
/// upper bound that earlier batches put on the entry cost.
const UNBOUNDED_OF_TIMEOUT: f64 = 0.5;
/// Safety factor on the part of the measured entry cost that is attributed to a shared CPU. See
/// `unexpected_per_entry`.
const SHARED_COST_MARGIN: f64 = 4.0;

impl Little {
    /// Adopts the policy's `profile`, and seeds the estimators from it.
    pub(super) fn adopt_profile(&mut self, profile: Option<Profile>) {
        self.claims.declare_profile(profile);
        self.share_claims();
        self.linger.expect(profile);
        let Some(profile) = profile else {
            return;
        };
        // With free entries, the rule starts at the floor and assumes no entry cost.
        if self.claims.has_free_entries() {
            self.entry_cost.forget_pairs();
        } else if self.phase == Phase::Cold {
            // An entry cost makes batches smaller and requests more numerous. A fleet cannot afford
            // that at a server with few workers, unless entries are really costly.
            if profile.is_costly() || profile.first_limit().is_some() {
                self.entry_cost.expect(profile.entry_seconds());
            }
            if let Some(limit) = profile.first_limit() {
                self.latency
                    .expect_parallel(profile.latency(), FLAT_REPLIES);
                self.limit = self.bounds.clamp(limit);
                self.phase = Phase::Clear;
            }
        }
    }

    /// Returns the entry cost that scouts measure although the profile treats entries as free, in
    /// seconds. Returns 0 without such a profile.
    ///
    /// Contention for a shared CPU slows a batch's entries as much as it slows the scout. The part
    /// of the cost that the scout's own delay explains is therefore subtracted.
    pub(super) fn unexpected_per_entry(&self) -> f64 {
        let Some(profile) = self.claims.profile() else {
            return 0.0;
        };
        if !self.claims.has_free_entries() {
            return 0.0;
        }
        let least = self.latency.least().unwrap_or(0.0);
        let stretch = (self.entry_cost.last_scout() - least).max(0.0);
        let shared = SHARED_COST_MARGIN * profile.entry_cost() * stretch;
        (self.entry_cost.seconds() - shared).max(0.0)
    }

    /// Returns whether scouts should check the profile, because the latest reply does not match it.
    ///
    /// If other proxies may have filled the upstream's queue, their scouts would double that queue.
    /// So unless a cost has been found, scouts then wait until replies are close to the timeout.
    /// With a serial profile, even such replies bring no further scouts once a scout has found no
    /// cost.
    pub(super) fn doubts_profile(&self) -> bool {
        let is_serial = self.claims.profile().is_some_and(Profile::is_serial);
        let is_settled = self.entry_cost.seconds() == 0.0
            && self.may_be_crowded(self.tuning.risky_of_timeout)
            && (is_serial && self.entry_cost.is_known() || !self.may_be_crowded(LATE_OF_TIMEOUT));
        self.claims.is_in_doubt() && !is_settled
    }

    /// Checks the profile against a finished batch. Overrules it if both the scouts and the batch's
    /// own latency show that entries take too long.
    ///
    /// A profile can be wrong because production has more workers than staging, or costlier entries
    /// than the samples.
    pub(super) fn check_profile(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        self.claims.learn(rtt, self.entry_cost.seconds());
        if f64::from(sample.entries) <= self.entry_cost.call_entries() {
            self.claims.on_passed_over(self.latency.passed_over(sample));
        }
        // While replies confirm the profile, discard measurements of cheap entries. They would
        // outweigh the first new ones if entries became costly.
        if self.claims.is_confirmed() && self.claims.has_free_entries() {
            self.entry_cost.forget_pairs();
            self.entry_cost.forget_bound();
        } else if self.claims.is_confirmed() && self.claims.profile().is_some_and(Profile::is_cheap)
        {
            self.entry_cost.forget_bound();
        }
        // One lucky, quick batch must not cap the cost that scouts measure, if all recent batches
        // are slow or a much larger one is.
        let slow = UNBOUNDED_OF_TIMEOUT * self.timeout.seconds();
        if rtt > slow
            && (self.latency.standing() > slow || self.entry_cost.outgrows_bound(sample))
            && self.claims.is_in_doubt()
            && self.claims.has_free_entries()
            && self.entry_cost.is_known()
        {
            self.entry_cost.forget_bound();
        }
        let further = f64::from(sample.entries.saturating_sub(1));
        let by_reply = rtt - self.latency.least().unwrap_or(0.0);
        let by_scouts = further * self.unexpected_per_entry();
        let found = Refutation {
            per_entry: self.entry_cost.seconds(),
            entries: by_scouts.min(by_reply),
        };
        if found.entries > REFUTED_OF_TARGET * self.common_target() {
            self.claims.overrule(found);
        } else if let Some(profile) = self.claims.profile()
            && profile.is_serial()
            && !self.claims.has_cheap_entries()
            && further * profile.entry_seconds() > self.common_target()
        {
            // Even at the profile's own cost, these entries take too long to count as free. Adopt
            // that cost and drop the profile, without waiting for a scout.
            self.entry_cost.expect(profile.entry_seconds());
            self.claims.declare_profile(None);
        }
        self.share_claims();
    }

    /// Copies the claims that currently apply to the latency estimator.
    pub(super) const fn share_claims(&mut self) {
        self.latency.profile = self.claims.profile();
        self.latency.has_cheap_entries = self.claims.has_cheap_entries();
    }
}
