//! What the upstream's answers show against merging, and whom that concerns. PURE.

use std::time::Instant;

use ferry_layers::wire::frame::STATUS_NAMES;
use tonic::Status;

/// The most bytes of a model's name, or of the upstream's text, that are repeated.
const QUOTED_BYTES: usize = 200;

/// The calls that may share a batch, as hashes: their partition, and the identity that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) identity: u64,
    pub(crate) partition: u64,
}

/// What opens a breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Doubt,
    Guess,
    Failures,
    /// The server lacks the batch method.
    Unimplemented,
    /// It may have left that method to a stub.
    Stub,
    Conflict,
    /// Recovery takes more calls than merging saves.
    Cost,
    /// The same, because one failing call makes the upstream refuse its whole batch.
    Bisection,
    Audit,
    Model,
}

impl Trigger {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Doubt => "doubt",
            Self::Guess => "guess",
            Self::Failures | Self::Unimplemented | Self::Stub => "failures",
            Self::Conflict => "conflict",
            Self::Cost | Self::Bisection => "cost",
            Self::Audit => "audit",
            Self::Model => "model",
        }
    }
}

/// A reason not to merge.
#[derive(Clone, Debug)]
pub(crate) struct Evidence {
    pub(crate) trigger: Trigger,
    pub(super) what: String,
    /// The upstream's own text, which may hold a caller's data.
    said: Option<String>,
    /// The key of the policy that would help.
    key: Option<&'static str>,
}

impl Evidence {
    pub(crate) fn new(trigger: Trigger, what: impl Into<String>) -> Self {
        Self {
            trigger,
            what: what.into(),
            said: None,
            key: None,
        }
    }

    pub(crate) fn see(self, key: &'static str) -> Self {
        let key = Some(key);
        Self { key, ..self }
    }

    /// The upstream ended that with `status`.
    pub(crate) fn with_status(self, status: &Status) -> Self {
        Self {
            what: format!(
                "{} with {}",
                self.what,
                STATUS_NAMES[status.code() as usize]
            ),
            said: Some(quoted(status.message())),
            ..self
        }
    }

    /// In words, with the upstream's own if the reader `may_see_data`.
    pub(super) fn describe(&self, may_see_data: bool) -> String {
        let mut text = self.what.clone();
        if may_see_data && let Some(said) = &self.said {
            text = format!("{text} {said}");
        }
        match self.key {
            Some(key) => format!("{text}; see {key} in the policy"),
            None => text,
        }
    }
}

/// What one batch has shown.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// It was shared and answered, and took so many upstream calls less than forwarding would have.
    Saved(u64),
    /// It was one call that agreed with a guess.
    Agreed,
    /// Merging did harm, which counts as so many upstream `calls`.
    Lost {
        calls: u64,
        sent: Instant,
        evidence: Evidence,
    },
    /// It was a caller's own call.
    Single { has_failed: bool },
}

impl Verdict {
    /// A failed call counts as so many upstream calls. Merging therefore pays while it fails less
    /// than one call in five.
    pub(super) const HARM: u64 = 4;

    /// So many `calls` of a batch that was `sent` then got no answer of their own from it.
    pub(crate) const fn failed(calls: usize, sent: Instant, evidence: Evidence) -> Self {
        Self::Lost {
            calls: calls as u64 * Self::HARM,
            sent,
            evidence,
        }
    }
}

pub(super) fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(QUOTED_BYTES)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upstreams_words_are_only_for_those_who_may_see_data() {
        let status = Status::already_exists("ann@example.com");
        let evidence = Evidence::new(Trigger::Conflict, "it failed").with_status(&status);
        assert_eq!(evidence.describe(false), "it failed with ALREADY_EXISTS");
        assert!(evidence.describe(true).contains("ann@example.com"));
    }
}
