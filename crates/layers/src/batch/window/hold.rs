//! Tracks whether the limit *holds* a window's calls, by denying a permit or through the pace. The
//! scheduler uses this only to report calls that were lost behind the limit, and decides nothing by
//! it. PURE.

use std::time::Duration;

use crate::batch::{Close, Due, Unsent, Window};

/// A cancellation is blamed on the limit only after a hold of this length. Callers that cancel
/// sooner have probably hedged their calls, and not timed out.
pub(crate) const MIN_HOLD_TO_GIVE_UP: Duration = Duration::from_millis(100);

/// The reason why a window waits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Hold {
    /// The window is empty, or waits for its linger.
    #[default]
    Nothing,
    /// The window is due. `denials` is the scheduler's count of denied permits when it became due,
    /// so a higher count means that the window was held.
    Permit { denials: u64 },
    /// The pace has delayed the window.
    Pace,
}

impl<T> Window<T> {
    /// Updates the hold after a poll has found when the window is `due`. `denials` is the
    /// scheduler's count of denied permits.
    pub(crate) const fn note_hold(&mut self, due: Due, denials: u64) {
        self.hold = match (due, self.hold) {
            (Due::Now(_), Hold::Nothing) => Hold::Permit { denials },
            (Due::Now(_), earlier) => earlier,
            _ if self.cadence.is_waiting => Hold::Pace,
            _ => Hold::Nothing,
        };
    }

    /// Returns the part of the calls' wait that was due to the linger, or `None` if the limit has
    /// not held them.
    pub(crate) fn held_after(&self, denials: u64) -> Option<Duration> {
        let was_held = match self.hold {
            Hold::Nothing => false,
            Hold::Permit { denials: before } => denials > before,
            Hold::Pace => true,
        };
        was_held.then(|| match self.closes() {
            Close::Fixed if !self.is_full() => self.settings.linger,
            _ => Duration::ZERO,
        })
    }

    /// Updates the hold after calls were removed from the window, and returns the counts of those
    /// `dropped` calls that are blamed on the limit. `waited` is how long the oldest call had
    /// waited.
    pub(crate) fn settle_hold(
        &mut self,
        mut dropped: Unsent,
        waited: Duration,
        denials: u64,
    ) -> Unsent {
        let held_after = self.held_after(denials);
        if self.is_empty() {
            self.hold = Hold::Nothing;
        }
        let Some(linger) = held_after else {
            return Unsent::default();
        };
        if waited.saturating_sub(linger) < MIN_HOLD_TO_GIVE_UP {
            dropped.cancelled = 0;
        }
        dropped
    }
}
