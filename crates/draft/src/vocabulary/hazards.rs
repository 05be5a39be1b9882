//! Recognizes names which suggest that merging is unsafe, because calls depend on each other, on
//! their order or on their number. `ferry init` uses this when it drafts a rule.

use super::Name;

const TRANSACTION: [&str; 8] = [
    "txn",
    "transact",
    "transaction",
    "transactional",
    "atomic",
    "atomically",
    "commit",
    "nothing",
];
const REPLACES: [&str; 3] = ["replace", "sync", "prune"];
/// Words of options that make one entry's result depend on the other entries, as in
/// `stop_on_error`.
const RELATES: [&str; 10] = [
    "stop",
    "abort",
    "halt",
    "fast",
    "circuit",
    "ordered",
    "sequential",
    "rollback",
    "distinct",
    "dedupe",
];
/// Words of flags that make the entries independent only when set, as in `continue_on_error`.
const SEPARATES: [&str; 2] = ["continue", "unordered"];
/// Words for a message's destination. Brokers often allow only one destination per request.
const DESTINATIONS: [&str; 2] = ["topic", "queue"];
/// Words of methods and services that count their calls, such as a rate limiter.
const COUNTERS: &[&str] = &[
    "limit",
    "limiter",
    "ratelimit",
    "quota",
    "throttle",
    "rate",
    "sequence",
    "nonce",
    "ticket",
    "otp",
    "password",
    "captcha",
];
/// Words of fields that say how much a call adds to a counter. A method with such a field is not a
/// read.
const STEPS: &[&str] = &[
    "hit",
    "increment",
    "decrement",
    "addend",
    "consume",
    "delta",
];
/// Words of fields that may hold an amount to consume. They cast doubt on a read only if it is not
/// a plain lookup by key.
const AMOUNTS: &[&str] = &[
    "cost", "amount", "count", "quantity", "permit", "quota", "ack", "lease", "lock",
];
/// Words for what a record has left, which a write may add to or take from.
const BALANCES: &[&str] = &[
    "amount",
    "available",
    "balance",
    "cent",
    "credit",
    "point",
    "qty",
    "quantity",
    "quota",
    "remaining",
    "seat",
    "stock",
    "unit",
];
/// Further words for a number that a write may apply to a balance.
const CHARGES: &[&str] = &["cost", "delta", "fee", "price"];
/// Words for entries whose order may matter, and for the methods that take such entries.
const SEQUENCES: &[&str] = &[
    "message",
    "msg",
    "event",
    "log",
    "span",
    "metric",
    "sample",
    "command",
    "operation",
    "mutation",
    "transaction",
    "task",
    "job",
    "journal",
    "stream",
    "topic",
    "queue",
    "append",
    "publish",
    "produce",
    "send",
    "push",
    "enqueue",
    "emit",
    "export",
    "ingest",
    "track",
    "report",
    "logging",
    "ledger",
    "transfer",
    "audit",
    "history",
];
/// Words for records that often share one name, such as the runs of a job. The words in `SEQUENCES`
/// denote such records too.
const OCCURRENCES: [&str; 7] = [
    "run",
    "execution",
    "notification",
    "signal",
    "activity",
    "alert",
    "action",
];

/// Returns whether a step of `path` is named like a quantity, such as `amount` or `balance`.
pub fn names_quantity(path: &str) -> bool {
    path.split(['/', '.'])
        .map(Name::of)
        .any(|step| step.has(BALANCES) || step.has(CHARGES))
}

impl Name {
    /// Returns whether a record's field with this name may be a balance or a stock. A price is neither.
    pub(crate) fn may_be_balance(&self) -> bool {
        self.has(BALANCES) && !self.has(CHARGES)
    }

    pub(crate) fn relates_entries(&self) -> bool {
        self.has(&RELATES) || self.is_transaction() || self.replaces()
    }

    pub(crate) fn separates_entries(&self) -> bool {
        self.has(&SEPARATES) || self.has(&["ignore", "skip"]) && self.has(&["error", "failure"])
    }

    pub(crate) fn is_transaction(&self) -> bool {
        self.has(&TRANSACTION)
    }

    /// Returns whether the name has a word for a transaction that may also be a kind of record, as
    /// in `GetCommit`.
    pub(crate) fn has_transaction_noun(&self) -> bool {
        self.has(&["transaction", "commit"])
    }

    pub(crate) fn replaces(&self) -> bool {
        self.has(&REPLACES)
    }

    pub(crate) fn starts_job(&self) -> bool {
        self.has(&["start"]) && self.has(&["operation", "job"])
    }

    pub(crate) fn has_several_steps(&self) -> bool {
        self.has(&["and", "then"])
    }

    pub(crate) fn is_destination(&self) -> bool {
        self.has(&DESTINATIONS)
    }

    pub(crate) fn counts_calls(&self) -> bool {
        self.has(COUNTERS)
    }

    pub(crate) fn is_step(&self) -> bool {
        self.has(STEPS)
    }

    pub(crate) fn is_amount(&self) -> bool {
        self.has(AMOUNTS)
    }

    pub(crate) fn is_sequence(&self) -> bool {
        self.has(SEQUENCES)
    }

    pub(crate) fn is_occurrence(&self) -> bool {
        self.is_sequence() || self.has(&OCCURRENCES)
    }
}
