//! The changes that `ferry verify` advises the user to make. The decisions and the timing produce
//! advice, and the report prints it.

use std::fmt;

use serde::Serialize;

use super::reason::Reason;

/// A finding about a method's rule, often with the settings that fix it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Advice {
    pub(crate) why: String,
    /// The settings to add to the method's rule, as YAML.
    pub(crate) lines: Option<String>,
    /// Whether valid calls fail until the advice is followed. A run without `--write` then fails.
    pub(crate) fails: bool,
    /// Whether some call gets another answer than a direct call until the advice is followed. This
    /// fails `--complete`.
    #[serde(skip)]
    pub(crate) is_required: bool,
    /// Whether ignoring the advice does more harm than giving all calls the error of a batch that
    /// stored nothing. This fails `--strict`.
    #[serde(skip)]
    pub(crate) is_unsafe: bool,
    #[serde(skip)]
    pub(crate) topic: Topic,
}

/// The subject of a piece of advice. The report omits advice that repeats a verdict or a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Reason(Reason),
    /// The question about atomicity.
    Bisection,
    Other,
}

impl Advice {
    pub(crate) const fn note(why: String, lines: Option<String>) -> Self {
        Self {
            why,
            lines,
            fails: false,
            is_required: false,
            is_unsafe: false,
            topic: Topic::Other,
        }
    }

    /// Creates advice whose text is that of `reason`.
    pub(crate) fn of(reason: Reason, lines: Option<String>) -> Self {
        let why = reason.to_string();
        Self {
            topic: Topic::Reason(reason),
            ..Self::note(why, lines)
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(to, "  advice: {}", self.why)?;
        let mut lines = self.lines.iter().flat_map(|lines| lines.lines());
        lines.try_for_each(|line| writeln!(to, "    write: {line}"))
    }
}
