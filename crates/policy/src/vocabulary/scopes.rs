//! Which names say where records lie.

use super::Name;

/// Words for what many records lie in.
const OF_KEYS: [&str; 6] = [
    "tenant",
    "parent",
    "project",
    "namespace",
    "org",
    "organization",
];
/// Words for what records lie in.
const OF_LISTS: &[&str] = &[
    "parent",
    "tenant",
    "project",
    "org",
    "organization",
    "account",
    "workspace",
    "namespace",
    "database",
    "db",
    "keyspace",
    "schema",
    "table",
    "collection",
    "bucket",
    "store",
    "instance",
    "index",
    "endpoint",
    "topic",
    "queue",
    "subscription",
    "model",
];
/// Words by which such a field selects records instead.
const SELECTORS: &[&str] = &[
    "filter", "query", "prefix", "pattern", "match", "like", "from", "to", "since", "until",
    "after", "before", "start", "end", "first", "last", "min", "max", "than", "include", "exclude",
    "also",
];
/// Words by which an id or a name labels the request itself.
const OF_THE_CALL: &[&str] = &[
    "batch",
    "bulk",
    "request",
    "req",
    "call",
    "trace",
    "span",
    "correlation",
    "operation",
    "dedup",
];
/// Fields that say where records lie.
const OF_SAMPLES: [&str; 9] = [
    "parent",
    "namespace",
    "tenant",
    "project",
    "database",
    "collection",
    "table",
    "bucket",
    "topic",
];

impl Name {
    /// Whether a field that leads a record belongs in front of its key.
    pub(crate) fn is_scope_of_key(&self) -> bool {
        self.has(&OF_KEYS)
    }

    /// Whether a field beside a list only says where its entries lie.
    pub(crate) fn is_scope_of_list(&self) -> bool {
        (self.ends_in_one_of(OF_LISTS) || self.names_one()) && !self.has(SELECTORS)
    }

    /// Whether a field of any type names what records lie in.
    pub(crate) fn names_container(&self) -> bool {
        (self.ends_in_one_of(OF_LISTS) || self.ends_in_one_of(&["scope"])) && !self.has(SELECTORS)
    }

    /// Whether a field such as `batch_id` only labels its request.
    pub(crate) fn labels_call(&self) -> bool {
        self.names_one() && self.named_thing().ends_in_one_of(OF_THE_CALL)
    }

    /// Whether all drafted samples share one value of the field.
    pub(crate) fn is_scope_of_sample(&self) -> bool {
        let words = self.referent();
        words.is_one_word() && words.has(&OF_SAMPLES)
    }
}
