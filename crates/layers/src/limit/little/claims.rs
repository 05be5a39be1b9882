//! Holds the policy's *claims* about a method, which are its `profile` and `cheap_entries`, and
//! tracks whether replies confirm or refute them. The default rule reads the claims from here, so
//! it ignores them while they are overruled. All times are in seconds. PURE (no clock, IO or
//! async).
//!
//! A slow batch alone refutes nothing, since it may have waited in a fleet's queue. A reply that
//! differs from the profile therefore only enables scouts. The entry cost that they measure decides
//! whether `profiled.rs` overrules the claims.

use crate::limit::Profile;

/// Base margin within which a latency matches the profile, as a fraction of the profile's latency.
const MARGIN_OF_LATENCY: f64 = 0.3;
/// Extra margin within which a latency matches the profile, as a multiple of the profile's jitter.
const MARGIN_JITTERS: f64 = 2.0;
/// Extra margin within which a latency matches the profile, in seconds. It covers timer noise.
const MARGIN_NOISE: f64 = 0.01;
/// Number of consecutive matching replies that confirm the profile. Fewer may be luck, if the
/// upstream serves its queue in random order.
const CONFIRMING_REPLIES: u32 = 8;
/// An overruled profile applies again once the measured entry cost falls below this fraction of the
/// cost that refuted it.
const RESTORED_OF_COST: f64 = 0.5;
/// An overruled profile applies again once a single call is delayed, relative to a later request,
/// by more than this fraction of the time that was blamed on entries.
const RESTORED_OF_ENTRIES: f64 = 0.5;

/// The measurement that overruled a profile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refutation {
    /// The cost of one entry, as scouts had measured it.
    pub(super) per_entry: f64,
    /// The time that all entries after the first added to the slow batch.
    pub(super) entries: f64,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    profile: Option<Profile>,
    has_cheap_entries: bool,
    /// The number of consecutive replies, up to the latest, that match the profile. `None` before
    /// the first reply.
    explained: Option<u32>,
    /// The measurement that overruled both the profile and `has_cheap_entries`, if any.
    overruled_by: Option<Refutation>,
}

impl Claims {
    pub(super) const fn declare_cheap_entries(&mut self) {
        self.has_cheap_entries = true;
    }

    pub(super) fn declare_profile(&mut self, profile: Option<Profile>) {
        *self = Self {
            profile,
            has_cheap_entries: self.has_cheap_entries,
            ..Self::default()
        };
    }

    pub(super) const fn profile(&self) -> Option<Profile> {
        match self.overruled_by {
            Some(_) => None,
            None => self.profile,
        }
    }

    pub(super) const fn has_cheap_entries(&self) -> bool {
        self.has_cheap_entries && self.overruled_by.is_none()
    }

    /// Returns whether entries are treated as free regardless of what scouts measure, which is the
    /// case with `cheap_entries` or a serial profile.
    pub(super) fn has_free_entries(&self) -> bool {
        self.has_cheap_entries() || self.profile().is_some_and(Profile::is_serial)
    }

    /// Returns whether a profile applies and the latest reply does not match it.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.profile().is_some() && self.explained == Some(0)
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.profile().is_some() && self.explained >= Some(CONFIRMING_REPLIES)
    }

    pub(super) const fn overrule(&mut self, refutation: Refutation) {
        self.overruled_by = Some(refutation);
    }

    /// Records that a single call took `seconds` longer than a later request, and restores the
    /// claims if that delay is long enough. The upstream may serve its queue in random order, and
    /// may have delayed the seemingly costly batch in the same way.
    pub(super) fn on_passed_over(&mut self, seconds: f64) {
        self.overruled_by
            .take_if(|found| seconds > RESTORED_OF_ENTRIES * found.entries);
    }

    /// Compares a reply's latency `rtt` with the profile. Restores overruled claims if `per_entry`,
    /// the entry cost that scouts currently measure, has fallen far enough.
    pub(super) fn learn(&mut self, rtt: f64, per_entry: f64) {
        let Some(profile) = self.profile else {
            return;
        };
        self.overruled_by
            .take_if(|found| per_entry < RESTORED_OF_COST * found.per_entry);
        let latency = profile.latency().as_secs_f64();
        let margin = (MARGIN_OF_LATENCY + MARGIN_JITTERS * profile.jitter()) * latency;
        let is_explained = (rtt - latency).abs() <= margin + MARGIN_NOISE;
        let in_a_row = self.explained.unwrap_or(0).saturating_add(1);
        self.explained = Some(if is_explained { in_a_row } else { 0 });
    }
}
