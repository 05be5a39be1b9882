//! Recognizes the names of fields that identify a record or a call. `ferry init` and `ferry verify`
//! use this to choose keys and call ids.

use ferry_policy::vocabulary::is_idempotency_key;

use super::Name;

/// Names of the keys by which writes may be sorted, the most reliable first. No write changes such
/// a key.
const OF_ROWS: [&str; 4] = ["id", "key", "digest", "uuid"];
/// Names of keys that identify a record without any other field, the most reliable first.
const SUFFICIENT: [&str; 5] = ["id", "key", "digest", "uuid", "name"];
/// Last words of fields that identify one thing.
const NAMES: &[&str] = &["id", "name", "key"];
/// Last words of the fields that a drafted sample fills as keys.
const OF_SAMPLES: [&str; 7] = ["id", "key", "name", "uuid", "uid", "digest", "hash"];
/// The order of [`key_rank`], the most reliable key first. `name` and `key` come last, because in
/// an event they may give only its kind.
const BEST_NAMES: [&str; 4] = ["id", "uuid", "name", "key"];

/// Finds the best key by which to sort writes. Calls `named` with each candidate name, the most
/// reliable first, and returns the first hit.
pub(crate) fn find_row_key<T>(named: impl FnMut(&str) -> Option<T>) -> Option<T> {
    OF_ROWS.into_iter().find_map(named)
}

/// Finds the best key by which to match parts to entries. Calls `named` with each candidate name,
/// the most reliable first, and returns the first hit.
pub(crate) fn find_sufficient_key<T>(named: impl FnMut(&str) -> Option<T>) -> Option<T> {
    SUFFICIENT.into_iter().find_map(named)
}

/// Returns whether the field at the dotted `path` is named like a call id, such as `request_id` or
/// `trace_id`. A name such as `idempotency_key` does not match.
pub fn is_request_id(path: &str) -> bool {
    let name = Name::of(path);
    name.ends_in_one_of(&["id"])
        && name
            .without(&["id"])
            .ends_in_one_of(&["request", "req", "call", "correlation", "trace"])
}

/// Returns whether a field is named like a value by which a server may recognize a repeated write,
/// such as `idempotency_key`, `request_id` or `transaction_id`.
pub fn names_attempt(name: &str) -> bool {
    let words = Name::of(name);
    let subject = words.without(&["id", "token"]);
    is_idempotency_key(name)
        || words.ends_in_one_of(&["id", "token"])
            && subject.ends_in_one_of(&["request", "transaction", "txn", "operation"])
        || words.is_like(&Name::of("client_token"))
}

/// Returns whether `field` is named like the key of the record that `method` is about, as
/// `product_id` is for `CreateProduct`.
pub fn names_key_of(field: &str, method: &str) -> bool {
    let kind = Name::of(field).keyed_record();
    !kind.is_empty() && Name::of(method).ends_in(&kind)
}

/// Ranks how reliably a field called `name` identifies a record. 0 is best, and all unknown names
/// share the last rank.
pub fn key_rank(name: &str) -> usize {
    let rank = BEST_NAMES.iter().position(|best| *best == name);
    rank.unwrap_or(BEST_NAMES.len())
}

impl Name {
    /// Returns whether a list of numbers with this name holds keys.
    pub(crate) fn lists_numeric_keys(&self) -> bool {
        self.has(&["id", "key"])
    }

    /// Returns whether each value in a list with this name identifies a record.
    pub(crate) fn lists_records(&self) -> bool {
        self.has(&["id", "key", "name"])
    }

    pub(crate) fn is_call_id(&self) -> bool {
        self.has(&["idempotency"]) || self.is_like(&Self::of("request_id"))
    }

    /// Returns whether a field with this name may be a record's key, if it is the first field after
    /// the scope fields, such as `tenant`.
    pub(crate) fn may_begin_row_key(&self) -> bool {
        self.has(&["id", "key", "sku"])
    }

    /// Returns whether a field with this name may be a further component of a composite key.
    pub(crate) fn may_extend_row_key(&self) -> bool {
        self.ends_in_one_of(&["id", "sku"])
    }

    /// Returns whether a field with this name may name a record, as `to_account_id` does.
    pub(crate) fn may_refer_to_record(&self) -> bool {
        self.ends_in_one_of(&["id", "ids", "sku", "skus", "key", "keys", "uuid", "digest"])
    }

    pub(crate) fn may_be_assigned_id(&self) -> bool {
        self.has(&["id", "uuid"])
    }

    /// Returns whether a field with this name identifies one event, rather than a kind of event.
    pub(crate) fn identifies_occurrence(&self) -> bool {
        self.has(&["id", "uuid", "digest", "idempotency"])
    }

    /// Returns whether an id with this name is a second key of its own record, such as
    /// `external_id`, rather than a reference to another record.
    pub(crate) fn is_alias(&self) -> bool {
        self.has(&["external", "unique"])
    }

    /// Returns whether each message in a list with this name is itself a key, made up of all its
    /// fields.
    pub(crate) fn lists_whole_keys(&self) -> bool {
        self.has(&["id", "key", "digest", "name", "ref", "hash"])
    }

    /// Returns whether the name ends in `id`, `name` or `key`.
    pub(crate) fn names_one(&self) -> bool {
        self.ends_in_one_of(NAMES)
    }

    /// Returns the name without the words `id`, `name` and `key`: `trial` for `trial_ids`.
    pub(crate) fn named_thing(&self) -> Self {
        self.without(NAMES)
    }

    /// Returns the kind of record that the field refers to: `project` for `project_id`.
    pub(crate) fn referent(&self) -> Self {
        self.without(&["id", "name"])
    }

    /// Returns whether a drafted sample fills a field with this name as a key.
    pub(crate) fn is_key_of_sample(&self) -> bool {
        OF_SAMPLES.iter().any(|key| self.ends_in(&Self::of(key)))
    }

    /// Returns the kind of record that this key identifies: `blob` for `blob_digest`.
    pub(crate) fn keyed_record(&self) -> Self {
        self.without(&OF_SAMPLES)
    }

    /// Returns the kind of element that a key or an index refers to: `door` for `door_id` or
    /// `door_index`.
    pub(crate) fn element_referent(&self) -> Self {
        self.keyed_record().without(&["index", "idx", "position"])
    }

    /// Returns the subject of a result's name: `door` for `door_results` or `DoorResponse`.
    pub(crate) fn subject_of_result(&self) -> Self {
        self.without(&["result", "response", "reply", "status", "outcome", "answer"])
    }
}
