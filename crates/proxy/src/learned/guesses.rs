//! Describes how far a guess has been tested, in one form for both guessed keys (`keys.rs`) and a
//! model's rows (`rows.rs`). `passage.rs` decides from it whether calls merge. Pure logic, with no
//! clock or IO.

use crate::breaker::Evidence;

/// The current state of a guess.
#[derive(Debug)]
pub(super) struct GuessState {
    /// The most entries that a batch may have, or `None` while calls may not merge.
    pub(super) max_entries: Option<u32>,
    /// Whether the guess needs no more tests.
    pub(super) is_proven: bool,
    /// Whether a shared reply has seemed reordered, and tests have yet to decide.
    pub(super) is_disputed: bool,
    /// The evidence against the guess, if a test has contradicted it.
    pub(super) objection: Option<Evidence>,
    pub(super) progress: Progress,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) tests: u32,
    pub(super) needed: u32,
}

impl GuessState {
    /// The standing of a method that has no guess, or no longer has one.
    pub(super) const PROVEN: Self = Self {
        max_entries: Some(u32::MAX),
        is_proven: true,
        is_disputed: false,
        objection: None,
        progress: Progress {
            tests: 0,
            needed: 0,
        },
    };

    /// Returns the reason why calls may not merge, starting with `prefix`, or `None` if they may.
    pub(super) fn describe(&self, prefix: &str) -> Option<String> {
        if self.max_entries.is_some() {
            return None;
        }
        let Progress { tests, needed } = self.progress;
        Some(match &self.objection {
            Some(objection) => {
                let evidence = objection.describe(false);
                format!("{prefix}merging is suspended until single calls agree: {evidence}")
            }
            None => format!(
                "{prefix}warming up, {} of {needed} calls: ferry sends these one by one, since it has \
                 yet to confirm how a reply splits among callers",
                tests.min(needed)
            ),
        })
    }
}
