//! Whether the limit is why a window's calls wait. It serves reports, and decides nothing. PURE.

use std::time::Duration;

use crate::batch::{Close, Due, Unsent, Window};

/// Callers who cancel after a shorter hold have probably hedged their calls, and not timed out.
pub(crate) const MIN_HOLD_TO_GIVE_UP: Duration = Duration::from_millis(100);

/// What a window waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Hold {
    /// It is empty, or lingers.
    #[default]
    Nothing,
    /// It became due when the scheduler had been denied a permit this often.
    Permit { denials: u64 },
    /// The rule's pace has delayed it.
    Pace,
}

impl<T> Window<T> {
    /// A poll has found when it is `due`, after this number of `denials`.
    pub(crate) const fn note_hold(&mut self, due: Due, denials: u64) {
        self.hold = match (due, self.hold) {
            (Due::Now(_), Hold::Nothing) => Hold::Permit { denials },
            (Due::Now(_), earlier) => earlier,
            _ if self.cadence.is_waiting => Hold::Pace,
            _ => Hold::Nothing,
        };
    }

    /// If the limit has held its calls: the part of their wait that was the linger.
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

    /// Calls have been taken out, and the oldest call had `waited`. Returns those of the `dropped`
    /// ones that the limit had held back.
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
