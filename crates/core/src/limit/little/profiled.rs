//! Starts the rule from a policy's profile, and checks that profile against replies. PURE.

use super::{FLAT_REPLIES, Little, Phase, claims::Refutation, growth::LATE_OF_TIMEOUT};
use crate::limit::{Profile, Sample};

/// A profile with free entries is overruled once the entries of a batch take this multiple of the target latency.
const REFUTED_OF_TARGET: f64 = 2.0;
/// Earlier batches no longer bound the measured cost of an entry once latencies exceed this
/// fraction of the timeout.
const UNBOUNDED_OF_TIMEOUT: f64 = 0.5;
/// On a shared CPU, a right profile's cost of an entry may seem higher by this factor, beside the stretch.
const SHARED_COST_MARGIN: f64 = 4.0;

impl Little {
    /// Gives the estimators their first values.
    pub(super) fn adopt_profile(&mut self, profile: Option<Profile>) {
        self.claims.declare_profile(profile);
        self.share_claims();
        self.linger.expect(profile);
        let Some(profile) = profile else {
            return;
        };
        // Declaring cheap entries asks for a start at the floor.
        if self.claims.has_free_entries() {
            self.entry_cost.forget_pairs();
        } else if self.phase == Phase::Cold {
            // Smaller batches mean more requests, which a fleet cannot afford in front of a narrow server.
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

    /// What scouts find that an entry adds, where the profile counts it as free. A shared CPU stretches
    /// the entries as much as it does the scout, and that part is left out.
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

    /// Whether the profile needs a scout's check. A crowd's scouts would double its queue, so there they wait
    /// until replies are late. Under a serial profile, one that has trailed its batch settles it for good.
    pub(super) fn doubts_profile(&self) -> bool {
        let is_serial = self.claims.profile().is_some_and(Profile::is_serial);
        let is_settled = self.entry_cost.seconds() == 0.0
            && self.may_be_crowded(self.tuning.risky_of_timeout)
            && (is_serial && self.entry_cost.is_known() || !self.may_be_crowded(LATE_OF_TIMEOUT));
        self.claims.is_in_doubt() && !is_settled
    }

    /// Production may have more workers than staging, and costlier entries than the samples. So entries count
    /// as free only until both the scouts and a batch's own latency show that they take too long.
    pub(super) fn check_profile(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        self.claims.learn(rtt, self.entry_cost.seconds());
        if f64::from(sample.entries) <= self.entry_cost.call_entries() {
            self.claims.on_passed_over(self.latency.passed_over(sample));
        }
        // Measurements of cheap entries would outweigh the first ones after entries become costly.
        if self.claims.is_confirmed() && self.claims.has_free_entries() {
            self.entry_cost.forget_pairs();
            self.entry_cost.forget_bound();
        } else if self.claims.is_confirmed() && self.claims.profile().is_some_and(Profile::is_cheap)
        {
            self.entry_cost.forget_bound();
        }
        // One lucky batch must not hide what scouts find, if all later ones are slow or a much larger one is.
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
            // The profile's own cost is too high to ignore, so no scout is awaited.
            self.entry_cost.expect(profile.entry_seconds());
            self.claims.declare_profile(None);
        }
        self.share_claims();
    }

    pub(super) const fn share_claims(&mut self) {
        self.latency.profile = self.claims.profile();
        self.latency.has_cheap_entries = self.claims.has_cheap_entries();
    }
}
