//! Describes how far the rows of a model (`rows.rs`) have been tested. `passage.rs` decides from it
//! whether calls merge. Pure logic, with no clock or IO.

use crate::breaker::Evidence;

/// The current state of a guess.
#[derive(Debug)]
pub(super) struct GuessState {
    /// The most entries that a batch may have, or `None` while calls may not merge.
    pub(super) max_entries: Option<u32>,
    /// Whether the guess needs no more tests.
    pub(super) is_proven: bool,
    /// The evidence against the guess, if a test has contradicted it.
    pub(super) objection: Option<Evidence>,
    pub(super) progress: Progress,
    /// The advice for a model that cannot merge until the rule names it.
    pub(super) lacks: Option<String>,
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
        objection: None,
        lacks: None,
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
            _ if let Some(line) = &self.lacks => format!("{prefix}{line}"),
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
