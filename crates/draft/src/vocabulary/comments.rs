//! The words by which `ferry init` recognizes a .proto comment that limits the length of a list,
//! such as "At most 100 items per request". `infer/limits.rs` parses the sentences, and passes
//! their phrases here as a [`Name`].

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
/// Words for the whole list, as in "per request".
const WHOLE: &[&str] = &[
    "request", "call", "batch", "rpc", "list", "array", "api", "single",
];
/// Words which show that a number is not a limit on the entries, as in "at most 64 characters".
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
/// Words that end the noun phrase after a number, as "per" does in "100 items per request".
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

    /// Returns whether a limit "per" this word applies to the whole list, and not to each entry.
    pub(crate) fn mentions_whole_list(&self) -> bool {
        self.has(WHOLE) || self.has(&["maximum", "max", "limit"])
    }

    pub(crate) fn mentions_count(&self) -> bool {
        self.has(&["number", "count"])
    }

    /// Returns whether the phrase introduces a limit without naming what is limited, as "the
    /// maximum is" does.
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

    /// Returns whether this phrase turns a following "less than" into a lower bound, as in "no less
    /// than 2".
    pub(crate) fn reverses_bound(&self) -> bool {
        self.has(&["no", "not", "if"])
    }
}
