//! The [`Evidence`] against merging that the breaker keeps and logs, and the [`Scope`] and
//! [`Level`] that say which calls it concerns. PURE (no clock, IO or async).

use ferry_wire::frame::STATUS_NAMES;
use tonic::{Code, Status};

use super::{codes::Codes, terms::Trigger};

/// The most bytes that are quoted from a model's name or from the upstream's error message.
const QUOTED_BYTES: usize = 200;

/// Identifies the calls that may share a batch, by the hashes of their identity and their
/// partition. An event that concerns the whole method may have any scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) identity: u64,
    pub(crate) partition: u64,
}

/// The calls that a suspension covers, ordered from widest to narrowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Method,
    Identity(u64),
    Partition(u64),
}

impl Level {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Method => "method",
            Self::Identity(_) => "identity",
            Self::Partition(_) => "partition",
        }
    }
}

/// A reason not to merge.
#[derive(Clone, Debug)]
pub(crate) struct Evidence {
    pub(crate) trigger: Trigger,
    what: String,
    /// The upstream's error message, quoted. It may contain a caller's data.
    said: Option<String>,
    /// The policy setting that could fix the problem.
    key: Option<&'static str>,
    /// Whether the upstream rejected the caller's credentials, which no policy setting can fix.
    is_unauthenticated: bool,
    /// The status codes for which one failing call makes its whole batch fail. Under
    /// `Exit::FewFailures`, only these count as failures of unbatched calls.
    pub(super) fatal: Codes,
}

impl Evidence {
    pub(crate) fn new(trigger: Trigger, what: impl Into<String>) -> Self {
        Self {
            trigger,
            what: what.into(),
            said: None,
            key: None,
            is_unauthenticated: false,
            fatal: Codes::default(),
        }
    }

    pub(crate) fn caused_by(self, fatal: Codes) -> Self {
        Self { fatal, ..self }
    }

    pub(crate) fn see(self, key: &'static str) -> Self {
        let key = Some(key);
        Self { key, ..self }
    }

    /// Adds the upstream's `status` to the description.
    pub(crate) fn with_status(self, status: &Status) -> Self {
        Self {
            what: format!(
                "{} with {}",
                self.what,
                STATUS_NAMES[status.code() as usize]
            ),
            said: Some(quoted(status.message())),
            is_unauthenticated: status.code() == Code::Unauthenticated,
            ..self
        }
    }

    /// Returns the description, with any advice. It includes the upstream's error message only if
    /// the reader `may_see_data`.
    pub(crate) fn describe(&self, may_see_data: bool) -> String {
        let mut text = self.what.clone();
        if may_see_data && let Some(said) = &self.said {
            text = format!("{text} {said}");
        }
        match self.key {
            Some(_) if self.is_unauthenticated => format!("{text}; check the caller's credentials"),
            Some(key) => format!("{text}; see {key} in the policy"),
            None => text,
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
    fn an_expired_token_names_no_setting() {
        let evidence = Evidence::new(Trigger::Failures, "batches keep failing")
            .with_status(&Status::unauthenticated("expired"))
            .see("on_error.bisect");
        assert!(!evidence.describe(true).contains("policy"));
    }

    #[test]
    fn the_upstreams_words_are_only_for_those_who_may_see_data() {
        let status = Status::already_exists("ann@example.com");
        let evidence = Evidence::new(Trigger::Conflict, "it failed").with_status(&status);
        assert_eq!(evidence.describe(false), "it failed with ALREADY_EXISTS");
        assert!(evidence.describe(true).contains("ann@example.com"));
    }
}
