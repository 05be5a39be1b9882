//! What `ferry verify` advises the user to change.

use std::fmt;

use serde::Serialize;

use super::reason::Reason;

/// A finding beyond the samples' own answers.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Advice {
    pub(crate) why: String,
    /// What to add to the method, in YAML.
    pub(crate) lines: Option<String>,
    /// Whether valid calls fail without that.
    pub(crate) fails: bool,
    /// Whether any call gets another answer than directly without that.
    #[serde(skip)]
    pub(crate) is_required: bool,
    /// Whether that is worse than an error that calls share, of a batch that stored nothing.
    #[serde(skip)]
    pub(crate) is_unsafe: bool,
    #[serde(skip)]
    pub(crate) topic: Topic,
}

/// What else in the report may already say the same as some advice.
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

    /// The advice that states a `reason`.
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
