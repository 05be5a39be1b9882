//! What the other fields of a request are for.

use super::Name;

/// Lists that qualify a request or a reply.
const QUALIFIERS: [&str; 20] = [
    "extra",
    "precondition",
    "warning",
    "tag",
    "label",
    "field",
    "filter",
    "attribute",
    "role",
    "scope",
    "option",
    "header",
    "metadata",
    "column",
    "mask",
    "param",
    "parameter",
    "property",
    "include",
    "exclude",
];
/// Fields of a request that is answered as a whole.
const OF_THE_WHOLE: [&str; 6] = ["page", "limit", "offset", "cursor", "etag", "transaction"];
/// Words of a write's fields by which one entry may fail or order the others.
const ORDERS: [&str; 2] = ["etag", "ordering"];
/// Words of options that only say how much of each record is returned.
const PROJECTIONS: &[&str] = &["mask", "view"];
/// A server ignores a caller's value in such a number, or reports a conflict.
const VERSIONS: &[&str] = &["version", "revision", "generation"];
/// Words of fields that steer a call, or that point outside its record.
const CONTROLS: [&str; 28] = [
    "etag",
    "version",
    "revision",
    "token",
    "page",
    "limit",
    "offset",
    "filter",
    "mask",
    "option",
    "order",
    "sort",
    "end",
    "prefix",
    "lease",
    "ttl",
    "time",
    "timeout",
    "timestamp",
    "url",
    "uri",
    "callback",
    "webhook",
    "precondition",
    "header",
    "than",
    "expected",
    "if",
];
/// Words of fields that bound a range of records. A changed bound could take in those of others.
const RANGES: [&str; 14] = [
    "start", "end", "from", "to", "min", "max", "prefix", "filter", "query", "before", "after",
    "than", "range", "until",
];

/// Whether a field with this lower-case `word` may bound a range of records.
pub fn is_range_word(word: &str) -> bool {
    RANGES.contains(&word)
}

impl Name {
    pub(crate) fn is_qualifier(&self) -> bool {
        self.has(&QUALIFIERS)
    }

    /// Whether a map of lists qualifies a request, and so holds no columns.
    pub(crate) fn is_qualifying_map(&self) -> bool {
        self.has(&["filter", "header", "metadata", "label", "tag"])
    }

    pub(crate) fn is_of_whole_request(&self) -> bool {
        self.has(&OF_THE_WHOLE)
    }

    pub(crate) fn orders_entries(&self) -> bool {
        self.has(&ORDERS)
    }

    /// Whether a flag decides if the reply has this `list`.
    pub(crate) fn switches(&self, list: &Self) -> bool {
        let asks = self.has(&[
            "return", "include", "with", "want", "need", "skip", "omit", "prev",
        ]);
        let names_list = self.has_end_of(list)
            || self.has(&["result", "response"])
            || self.has(&["prev", "previous", "old"]) && self.shares_word_with(list);
        list.ends_in(self) || asks && names_list
    }

    pub(crate) fn is_projection(&self) -> bool {
        self.ends_in_one_of(PROJECTIONS)
    }

    pub(crate) fn is_version(&self) -> bool {
        self.has_only(VERSIONS)
    }

    pub(crate) fn is_control(&self) -> bool {
        self.has_word(&CONTROLS)
    }

    pub(crate) fn holds_options(&self) -> bool {
        self.has(&["option", "precondition"])
    }
}
