//! Counts the consecutive replies that agree with a guess, where one disagreement restarts the
//! count. Used for a model's rows (`rows.rs`) and for NOT_FOUND in shared replies (`absences.rs`).
//! Pure logic, with no clock or IO.

use super::guesses::Progress;
use crate::breaker::Evidence;

/// The consecutive agreeing replies that prove a guess. Each refutation doubles the number
/// required, up to `MAX_REPLIES`.
const REPLIES: u32 = 32;
const MAX_REPLIES: u32 = 1_024;

#[derive(Debug)]
pub(super) struct Proof {
    /// The number of agreeing replies in a row. The proof is complete at `needed`.
    streak: u32,
    needed: u32,
    /// The evidence that last contradicted the guess. Cleared when the proof is complete.
    pub(super) objection: Option<Evidence>,
}

impl Default for Proof {
    fn default() -> Self {
        Self {
            streak: 0,
            needed: REPLIES,
            objection: None,
        }
    }
}

impl Proof {
    pub(super) const fn holds(&self) -> bool {
        self.streak >= self.needed
    }

    pub(super) const fn progress(&self) -> Progress {
        Progress {
            tests: self.streak,
            needed: self.needed,
        }
    }

    /// Returns whether the latest reply agreed.
    pub(super) const fn has_begun(&self) -> bool {
        self.streak > 0
    }

    pub(super) fn agree(&mut self) {
        self.streak = self.streak.saturating_add(1);
        if self.holds() {
            self.objection = None;
        }
    }

    /// Restarts the proof, and doubles the replies needed, because a guess that is only sometimes
    /// wrong could pass by chance.
    pub(super) fn refute(&mut self) {
        self.streak = 0;
        self.needed = (2 * self.needed).min(MAX_REPLIES);
    }
}
