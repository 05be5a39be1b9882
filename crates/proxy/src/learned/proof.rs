//! How far single calls have proved a guess that one disagreement refutes. PURE.

use super::guesses::Progress;
use crate::breaker::Evidence;

/// The consecutive agreeing replies that prove a guess. Each refutation doubles the number
/// required, up to `MAX_REPLIES`.
const REPLIES: u32 = 32;
const MAX_REPLIES: u32 = 1_024;

#[derive(Debug)]
pub(super) struct Proof {
    /// Agreeing replies in a row, and how many are needed.
    streak: u32,
    needed: u32,
    /// What has contradicted the guess, until the proof is complete.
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

    /// Whether the latest reply agreed.
    pub(super) const fn has_begun(&self) -> bool {
        self.streak > 0
    }

    pub(super) fn agree(&mut self) {
        self.streak = self.streak.saturating_add(1);
        if self.holds() {
            self.objection = None;
        }
    }

    /// A guess that is only sometimes wrong may pass by chance, so each time it needs more.
    pub(super) fn refute(&mut self) {
        self.streak = 0;
        self.needed = (2 * self.needed).min(MAX_REPLIES);
    }
}
