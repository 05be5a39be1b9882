//! Which names suggest that calls depend on each other, on their order or on their number.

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
/// Words of options by which one entry's result depends on the others.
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
/// Words of flags without which it does.
const SEPARATES: [&str; 2] = ["continue", "unordered"];
/// Brokers often allow only one of these in a request.
const DESTINATIONS: [&str; 2] = ["topic", "queue"];
/// Words of methods and services that count their calls, and of the fields by which they do.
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
const STEPS: &[&str] = &[
    "hit",
    "increment",
    "decrement",
    "addend",
    "consume",
    "delta",
];
/// Fields that may be such a step if nothing else identifies the method as a read.
const AMOUNTS: &[&str] = &[
    "cost", "amount", "count", "quantity", "permit", "quota", "ack", "lease", "lock",
];
/// Words for entries whose order may matter, and for the methods that take them.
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
/// Words for records of which many have the same name, beside those that form a sequence.
const OCCURRENCES: [&str; 7] = [
    "run",
    "execution",
    "notification",
    "signal",
    "activity",
    "alert",
    "action",
];

impl Name {
    pub(crate) fn relates_entries(&self) -> bool {
        self.has(&RELATES) || self.is_transaction() || self.replaces()
    }

    pub(crate) fn separates_entries(&self) -> bool {
        self.has(&SEPARATES) || self.has(&["ignore", "skip"]) && self.has(&["error", "failure"])
    }

    pub(crate) fn is_transaction(&self) -> bool {
        self.has(&TRANSACTION)
    }

    /// Whether it has a word for a transaction that is also a kind of record.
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
