//! Which names identify a record or a call.

use ferry_base::command::WRITE_ID;

use super::Name;

/// Keys that no write changes, the most reliable first.
const OF_ROWS: [&str; 4] = ["id", "key", "digest", "uuid"];
/// Keys that need no other beside them, the most reliable first.
const SUFFICIENT: [&str; 5] = ["id", "key", "digest", "uuid", "name"];
/// Last words of a field that names one thing.
const NAMES: &[&str] = &["id", "name", "key"];
/// The last words of fields that identify a record.
const OF_SAMPLES: [&str; 7] = ["id", "key", "name", "uuid", "uid", "digest", "hash"];
/// The names of keys, the most reliable first. An event's `key` or `name` may be only its kind.
const BEST_NAMES: [&str; 4] = ["id", "uuid", "name", "key"];
/// Parts of the names of idempotency keys.
const OF_RETRIES: [&str; 7] = [
    "idempot",
    "dedup",
    "nonce",
    "repeatability",
    "retry-key",
    "retry-token",
    WRITE_ID,
];

/// The best key to sort writes by, among those that `named` finds.
pub(crate) fn find_row_key<T>(named: impl FnMut(&str) -> Option<T>) -> Option<T> {
    OF_ROWS.into_iter().find_map(named)
}

/// The best key to match parts by, among those that `named` finds.
pub(crate) fn find_sufficient_key<T>(named: impl FnMut(&str) -> Option<T>) -> Option<T> {
    SUFFICIENT.into_iter().find_map(named)
}

/// Whether a shared field deserves a warning that it may identify one call.
pub(crate) fn may_name_call(path: &str) -> bool {
    let mut parts = ["idempoten", "request_id", "dedup"].iter();
    parts.any(|part| path.contains(part))
}

/// Whether the field at this dotted `path` is named like the id of a call, and not like an idempotency key.
pub fn is_request_id(path: &str) -> bool {
    let name = Name::of(path);
    name.ends_in_one_of(&["id"])
        && name
            .without(&["id"])
            .ends_in_one_of(&["request", "req", "call", "correlation", "trace"])
}

/// Whether a field or header is named like an idempotency key. Without its key, a retried write is applied twice.
pub fn is_idempotency_key(name: &str) -> bool {
    let name = name.to_lowercase().replace('_', "-");
    OF_RETRIES.iter().any(|part| name.contains(part))
}

/// How reliably a field of this `name` identifies a record. 0 is best, and all unknown names rank last.
pub fn key_rank(name: &str) -> usize {
    let rank = BEST_NAMES.iter().position(|best| *best == name);
    rank.unwrap_or(BEST_NAMES.len())
}

impl Name {
    /// Whether a list of numbers holds keys.
    pub(crate) fn lists_numeric_keys(&self) -> bool {
        self.has(&["id", "key"])
    }

    /// Whether each value of a list stands for a record.
    pub(crate) fn lists_records(&self) -> bool {
        self.has(&["id", "key", "name"])
    }

    pub(crate) fn is_call_id(&self) -> bool {
        self.has(&["idempotency"]) || self.is_like(&Self::of("request_id"))
    }

    /// Whether a record's first field after its scope may be its key.
    pub(crate) fn may_begin_row_key(&self) -> bool {
        self.has(&["id", "key", "sku"])
    }

    /// Whether a field may be one part of a composite key.
    pub(crate) fn may_extend_row_key(&self) -> bool {
        self.ends_in_one_of(&["id", "sku"])
    }

    pub(crate) fn may_be_assigned_id(&self) -> bool {
        self.has(&["id", "uuid"])
    }

    /// Whether a field names one event, and not its kind.
    pub(crate) fn identifies_occurrence(&self) -> bool {
        self.has(&["id", "uuid", "digest", "idempotency"])
    }

    /// Whether an id is a second key of its own record.
    pub(crate) fn is_alias(&self) -> bool {
        self.has(&["external", "unique"])
    }

    /// Whether each message of a list is a key as a whole.
    pub(crate) fn lists_whole_keys(&self) -> bool {
        self.has(&["id", "key", "digest", "name", "ref", "hash"])
    }

    pub(crate) fn names_one(&self) -> bool {
        self.ends_in_one_of(NAMES)
    }

    /// `trial` for `trial_ids`.
    pub(crate) fn named_thing(&self) -> Self {
        self.without(NAMES)
    }

    /// What a field refers to: `project` for `project_id`.
    pub(crate) fn referent(&self) -> Self {
        self.without(&["id", "name"])
    }

    /// Whether a drafted sample fills the field as a key.
    pub(crate) fn is_key_of_sample(&self) -> bool {
        OF_SAMPLES.iter().any(|key| self.ends_in(&Self::of(key)))
    }

    /// Whose key such a field is: `blob` for `blob_digest`.
    pub(crate) fn keyed_record(&self) -> Self {
        self.without(&OF_SAMPLES)
    }

    /// `door` for `door_id` or `door_index`.
    pub(crate) fn element_referent(&self) -> Self {
        self.keyed_record().without(&["index", "idx", "position"])
    }

    /// `door` for `door_results` or `DoorResponse`.
    pub(crate) fn subject_of_result(&self) -> Self {
        self.without(&["result", "response", "reply", "status", "outcome", "answer"])
    }
}
