//! The words of a comment that states how many entries a list may have.

use super::Name;

/// Words for the entries of any list.
const ENTRIES: &[&str] = &[
    "item",
    "entry",
    "element",
    "request",
    "record",
    "object",
    "operation",
    "row",
    "input",
];
/// Words for the list as a whole.
const WHOLE: &[&str] = &[
    "request", "call", "batch", "rpc", "list", "array", "api", "single",
];
/// Words by which a number measures something else.
const UNITS: &[&str] = &[
    "byte",
    "kb",
    "kib",
    "mb",
    "mib",
    "gb",
    "gib",
    "bit",
    "char",
    "character",
    "codepoint",
    "letter",
    "digit",
    "word",
    "token",
    "second",
    "minute",
    "hour",
    "day",
    "dimension",
    "level",
    "percent",
    "concurrent",
    "returned",
    "default",
];
/// Words that end the phrase which says what a number counts.
const STOPS: &[&str] = &[
    "per",
    "in",
    "can",
    "may",
    "are",
    "is",
    "at",
    "for",
    "and",
    "or",
    "of",
    "to",
    "with",
    "allowed",
    "inclusive",
];

pub(crate) fn ends_counted_phrase(word: &str) -> bool {
    STOPS.contains(&word)
}

impl Name {
    pub(crate) fn mentions_entries(&self) -> bool {
        self.has(ENTRIES)
    }

    pub(crate) fn mentions_unit(&self) -> bool {
        self.has(UNITS)
    }

    pub(crate) fn mentions_rejection(&self) -> bool {
        self.has(&["rejected", "fail", "error"])
    }

    /// Whether a bound "per" this word applies to the list.
    pub(crate) fn mentions_whole_list(&self) -> bool {
        self.has(WHOLE) || self.has(&["maximum", "max", "limit"])
    }

    pub(crate) fn mentions_count(&self) -> bool {
        self.has(&["number", "count"])
    }

    pub(crate) fn only_announces_bound(&self) -> bool {
        self.has_only(&[
            "the", "a", "max", "maximum", "limit", "limited", "is", "of", "at", "most", "up", "to",
            "allowed",
        ])
    }

    pub(crate) fn is_about_list(&self) -> bool {
        self.has(&["batch", "list", "array"])
            || self.has(&ENTRIES[..3]) && !self.has(&["size", "length"])
    }

    /// Whether a following "less than" gives a lower bound.
    pub(crate) fn reverses_bound(&self) -> bool {
        self.has(&["no", "not", "if"])
    }
}
