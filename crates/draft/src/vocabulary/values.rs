//! Helps `ferry init` decide which fields of a drafted write sample can safely take an invented
//! value. An invented value must not refer to a real owner, grant a permission or make the server
//! act.

use super::{Name, is_range_word};

/// Words for a principal, an owner, a parent or a payment. An invented id is dangerous here,
/// because the first such record, like user 1, is often the most privileged.
const OWNERS: &[&str] = &[
    "user",
    "account",
    "group",
    "tenant",
    "owner",
    "parent",
    "principal",
    "member",
    "customer",
    "client",
    "author",
    "creator",
    "actor",
    "assignee",
    "manager",
    "employee",
    "person",
    "player",
    "sender",
    "recipient",
    "receiver",
    "team",
    "org",
    "company",
    "folder",
    "session",
    "wallet",
    "payment",
    "payer",
    "payee",
    "buyer",
    "seller",
    "merchant",
    "card",
    "invoice",
    "billing",
    "ledger",
    "plan",
    "gid",
    "by",
];
/// Words for permissions.
const PERMISSIONS: &[&str] = &[
    "role",
    "access",
    "permission",
    "privilege",
    "admin",
    "superuser",
    "acl",
    "grant",
    "scope",
    "policy",
    "clearance",
    "auth",
    "security",
    "visibility",
];
/// Last words of numeric fields that may select an existing record, although they are not called
/// `id`.
const NUMBERINGS: &[&str] = &[
    "sku", "number", "no", "index", "row", "slot", "pk", "ref", "from", "to", "source", "target",
];
/// Kinds of record that only classify other records. A write that refers to such a record does not
/// change it.
const CLASSIFICATIONS: &[&str] = &["category", "genre", "tag"];
/// Words of values that a server may connect to, or send along on such a connection.
const OUTSIDE: &[&str] = &[
    "url", "uri", "callback", "webhook", "endpoint", "host", "hostname", "header",
];
/// Words of values that may make a record expire or be deleted.
const LIFETIMES: &[&str] = &["expire", "expiration", "deadline", "retention", "deleted"];

impl Name {
    /// Returns whether the name has a word for a principal, an owner, a parent or a payment, or
    /// refers to a scope.
    pub(crate) fn mentions_owner(&self) -> bool {
        self.has(OWNERS) || self.referent().is_scope_of_list()
    }

    /// Returns whether the field itself holds an owner, judging by its last word: `users` does, but
    /// `user_count` does not.
    pub(crate) fn is_owner(&self) -> bool {
        self.words()
            .next_back()
            .is_some_and(|last| Self::of(last).mentions_owner())
    }

    pub(crate) fn mentions_permission(&self) -> bool {
        self.has(PERMISSIONS)
    }

    pub(crate) fn only_classifies(&self) -> bool {
        self.ends_in_one_of(CLASSIFICATIONS)
    }

    pub(crate) fn may_number_record(&self) -> bool {
        self.ends_in_one_of(NUMBERINGS)
    }

    pub(crate) fn may_bound_range(&self) -> bool {
        self.words().any(is_range_word)
    }

    /// Returns whether a server may act on the field's value, rather than just store it.
    pub(crate) fn may_affect_behaviour(&self) -> bool {
        self.has(OUTSIDE)
            || self.has(LIFETIMES)
            || self.ends_in_one_of(&["at"])
            || self.is_version()
            || self.is_call_id()
            || self.destroys()
    }

    pub(crate) fn is_uuid(&self) -> bool {
        self.ends_in_one_of(&["uuid", "uuids", "guid"])
    }

    pub(crate) fn is_email(&self) -> bool {
        self.without(&["address"]).ends_in(&Self::of("email"))
    }

    /// Returns whether a method with this name certainly creates a new record. `AddStock` does not
    /// qualify, since it may change an existing one.
    pub(crate) fn makes_new_record(&self) -> bool {
        self.begins_with(&["create", "insert"]) && !self.has_word(&["or"])
    }
}
