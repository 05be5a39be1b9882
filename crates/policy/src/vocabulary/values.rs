//! Which fields of a write can take an invented value.

use super::{Name, is_range_word};

/// Words for who acts, owns, contains or pays. The first such record is often the most powerful.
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
/// Words for what someone may do.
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
/// Last words of numbers that may select a record, although they are not called its id.
const NUMBERINGS: &[&str] = &[
    "sku", "number", "no", "index", "row", "slot", "pk", "ref", "from", "to", "source", "target",
];
/// Kinds of record that only classify others, so that naming one does not change it.
const CLASSIFICATIONS: &[&str] = &["category", "genre", "tag"];
/// Words of values that a server may connect to, or pass on when it does.
const OUTSIDE: &[&str] = &[
    "url", "uri", "callback", "webhook", "endpoint", "host", "hostname", "header",
];
/// Words of values that may end a record's life.
const LIFETIMES: &[&str] = &["expire", "expiration", "deadline", "retention", "deleted"];

impl Name {
    /// Whether it has a word for a principal, an owner, a parent or money.
    pub(crate) fn mentions_owner(&self) -> bool {
        self.has(OWNERS) || self.referent().is_scope_of_list()
    }

    /// Whether it holds an owner itself, as `users` does and `user_count` does not.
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

    /// Whether a server may act on the value, and not just store it.
    pub(crate) fn may_steer(&self) -> bool {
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

    /// Whether a method surely makes a new record. `AddStock` may change an old one.
    pub(crate) fn makes_new_record(&self) -> bool {
        self.begins_with(&["create", "insert"]) && !self.has_word(&["or"])
    }
}
