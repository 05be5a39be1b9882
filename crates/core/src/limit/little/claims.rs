//! What the policy claims about a method, unless replies have refuted it. All times are in seconds. PURE.
//!
//! A slow batch alone refutes nothing, since it may have met a fleet's queue. So a reply that differs from
//! the profile only allows scouts, and the cost of an entry that they measure decides.

use crate::limit::Profile;

/// Base margin within which the profile explains a latency, as a fraction of the profile's latency.
const MARGIN_OF_LATENCY: f64 = 0.3;
/// Extra margin within which the profile explains a latency, as a multiple of the profile's jitter.
const MARGIN_JITTERS: f64 = 2.0;
/// Extra margin within which the profile explains a latency, in seconds. It covers timer noise.
const MARGIN_NOISE: f64 = 0.01;
/// The explained replies in a row that confirm the profile. Fewer may be luck in a pool without order.
const CONFIRMING_REPLIES: u32 = 8;
/// An overruled profile holds again once the measured cost has fallen to this fraction.
const RESTORED_OF_COST: f64 = 0.5;
/// It also does once a single call was passed over for this fraction of the time that was blamed on entries.
const RESTORED_OF_ENTRIES: f64 = 0.5;

/// The measurement that overruled a profile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refutation {
    pub(super) per_entry: f64,
    /// What all further entries of the slow batch took.
    pub(super) entries: f64,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    profile: Option<Profile>,
    has_cheap_entries: bool,
    /// The number of latest replies in a row that the profile explains; `None` before the first reply.
    explained: Option<u32>,
    /// What refuted the profile, and with it `has_cheap_entries`.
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

    /// Whether entries count as free, whatever scouts measure.
    pub(super) fn has_free_entries(&self) -> bool {
        self.has_cheap_entries() || self.profile().is_some_and(Profile::is_serial)
    }

    /// Whether the latest reply differs from the profile.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.profile().is_some() && self.explained == Some(0)
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.profile().is_some() && self.explained >= Some(CONFIRMING_REPLIES)
    }

    pub(super) const fn overrule(&mut self, refutation: Refutation) {
        self.overruled_by = Some(refutation);
    }

    /// A single call took these `seconds` longer than a later request. A pool that serves its waiters in any
    /// order does that, and may have done the same to the batch that seemed costly.
    pub(super) fn on_passed_over(&mut self, seconds: f64) {
        self.overruled_by
            .take_if(|found| seconds > RESTORED_OF_ENTRIES * found.entries);
    }

    /// A reply took `rtt`, and scouts now find that an entry adds `per_entry`.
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
