//! Recognizes the names of scopes, for `ferry init`. A *scope* is a field that names the container
//! of many records, such as a tenant, a table or a topic.

use super::Name;

/// Words for the scopes that may precede a record's id in its composite key.
const OF_KEYS: [&str; 6] = [
    "tenant",
    "parent",
    "project",
    "namespace",
    "org",
    "organization",
];
/// Last words of the scopes that a request may have beside its list of entries.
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
/// Words which show that a field filters records and so is not a scope, as in `from_table`.
const SELECTORS: &[&str] = &[
    "filter", "query", "prefix", "pattern", "match", "like", "from", "to", "since", "until",
    "after", "before", "start", "end", "first", "last", "min", "max", "than", "include", "exclude",
    "also",
];
/// Words which show that an id or a name labels the request itself, as in `batch_id`.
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
/// Words for the scopes in which all drafted samples use the same value.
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
    /// Returns whether a field with this name, at the start of a record, is a scope that belongs in
    /// the record's key.
    pub(crate) fn is_scope_of_key(&self) -> bool {
        self.has(&OF_KEYS)
    }

    /// Returns whether a field with this name, beside a list, only gives the scope of the list's
    /// entries. Any id, name or key qualifies, unless it is named like a filter.
    pub(crate) fn is_scope_of_list(&self) -> bool {
        (self.ends_in_one_of(OF_LISTS) || self.names_one()) && !self.has(SELECTORS)
    }

    /// Returns whether a field with this name identifies a container of records, whatever the
    /// field's type.
    pub(crate) fn names_container(&self) -> bool {
        (self.ends_in_one_of(OF_LISTS) || self.ends_in_one_of(&["scope"])) && !self.has(SELECTORS)
    }

    /// Returns whether the field only labels its request, as `batch_id` does.
    pub(crate) fn labels_call(&self) -> bool {
        self.names_one() && self.named_thing().ends_in_one_of(OF_THE_CALL)
    }

    /// Returns whether the field is a scope in which all drafted samples use the same value.
    pub(crate) fn is_scope_of_sample(&self) -> bool {
        let words = self.referent();
        words.is_one_word() && words.has(&OF_SAMPLES)
    }
}
