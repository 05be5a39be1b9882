//! How far the tests of a guess have come, be it about keys or about a model's rows. PURE.

use crate::breaker::Evidence;

#[derive(Debug)]
pub(super) struct Standing {
    /// The most entries of a batch; `None` while calls may not merge.
    pub(super) max_entries: Option<u32>,
    /// Whether it needs no more tests.
    pub(super) is_proven: bool,
    /// Whether a shared reply has seemed reordered, and tests have yet to decide.
    pub(super) is_disputed: bool,
    /// What a test has shown against it.
    pub(super) objection: Option<Evidence>,
    pub(super) progress: Progress,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) tests: u32,
    pub(super) needed: u32,
}

impl Standing {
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

    /// Why calls may not merge, after this `prefix`.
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
