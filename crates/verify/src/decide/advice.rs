//! What `ferry verify` advises the user to change.

use std::fmt;

use serde::Serialize;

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
}

impl Advice {
    pub(crate) const fn note(why: String, lines: Option<String>) -> Self {
        Self {
            why,
            lines,
            fails: false,
            is_required: false,
            is_unsafe: false,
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
