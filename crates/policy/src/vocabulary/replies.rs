//! What the fields of a reply report.

use prost_reflect::Kind;

use super::{Name, loader};

const FAILURES: [&str; 5] = ["error", "failed", "failure", "unprocessed", "rejected"];
/// Further words for an entry that was turned down.
const REFUSALS: [&str; 8] = [
    "decline",
    "declined",
    "denied",
    "refused",
    "invalid",
    "duplicate",
    "insufficient",
    "bounced",
];
const ABSENCES: [&str; 3] = ["missing", "absent", "unknown"];
/// Last words of values that say when, where or at which revision a request was served.
const OF_THE_MOMENT: &[&str] = &[
    "revision",
    "version",
    "epoch",
    "term",
    "timestamp",
    "at",
    "model",
    "server",
    "region",
    "zone",
];
/// Words by which such a value may be that of one record.
const OF_A_RECORD: &[&str] = &["version", "new", "next"];
/// Words of a time that is such a value.
const MOMENTS: &[&str] = &[
    "time", "server", "read", "write", "commit", "snapshot", "current",
];
/// Words for what such an id is of.
const SERVED_BY: &[&str] = &[
    "cluster", "member", "node", "server", "model", "request", "call", "trace",
];
/// Words of the fields that make up a status.
const OF_A_STATUS: &[&str] = &[
    "status", "error", "err", "code", "message", "msg", "reason", "detail", "success", "ok",
];
/// Words of a list that names the keys which a read has not found.
const NOT_FOUND: &[&str] = &["missing", "absent", "unknown", "not"];
/// Parts of a reply that are not about the record itself.
const ASIDES: [&str; 7] = [
    "prev", "previous", "old", "header", "status", "error", "metadata",
];
/// Words of fields that hold a time. Equal reads at one moment may share it.
const CLOCKS: [&str; 8] = [
    "time",
    "timestamp",
    "at",
    "date",
    "duration",
    "elapsed",
    "latency",
    "took",
];

/// Whether the field at this dotted `path` holds a time.
pub fn is_clock(path: &str) -> bool {
    path.split(['.', '_']).any(|word| CLOCKS.contains(&word))
}

/// Whether a number of this `name` may be a position in a log, rather than the number of a receipt.
pub fn is_log_position(name: &str) -> bool {
    let name = Name::of(name);
    name.ends_in_one_of(OF_THE_MOMENT) || name.words().next_back().is_some_and(loader::is_index)
}

/// Whether two fields may hold the same value: their names share a word, which one may abbreviate.
pub fn may_be_same_value(one: &str, other: &str) -> bool {
    let (one, other) = (Name::of(one), Name::of(other));
    one.words().any(|one| {
        other
            .words()
            .any(|other| one.starts_with(other) || other.starts_with(one))
    })
}

impl Name {
    pub(crate) fn is_failure(&self) -> bool {
        self.has(&FAILURES)
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.is_failure() || self.has(&REFUSALS)
    }

    pub(crate) fn is_absence(&self) -> bool {
        self.has(&ABSENCES)
    }

    pub(crate) fn is_status(&self) -> bool {
        self.is_failure() || self.has(&["status"])
    }

    pub(crate) fn is_status_code(&self) -> bool {
        self.has_only(OF_A_STATUS) && self.ends_in_one_of(&["code", "status"])
    }

    /// Whether a code has one of gRPC's own names. An `error_code` is often the service's.
    pub(crate) fn is_grpc_code(&self) -> bool {
        self.has_only(&["grpc", "rpc", "status", "code"]) && self.has(&["grpc", "code"])
    }

    pub(crate) fn is_part_of_status(&self) -> bool {
        self.has_only(OF_A_STATUS)
    }

    pub(crate) fn mentions_status(&self) -> bool {
        self.has(OF_A_STATUS)
    }

    pub(crate) fn is_empty_on_success(&self) -> bool {
        self.has(&["error", "not"])
    }

    pub(crate) fn lists_misses(&self) -> bool {
        self.has(NOT_FOUND)
    }

    pub(crate) fn may_be_new_version(&self) -> bool {
        self.has(OF_A_RECORD) && !self.has(SERVED_BY)
    }

    pub(crate) fn is_of_the_moment(&self) -> bool {
        let is_servers = self.names_one() && self.has(SERVED_BY);
        // Any other time may be what the call has cost.
        let is_moment = self.ends_in_one_of(&["time"]) && self.has_only(MOMENTS);
        is_servers || is_moment || self.ends_in_one_of(OF_THE_MOMENT)
    }

    pub(crate) fn is_aside(&self) -> bool {
        self.has(&ASIDES)
    }
}

/// Whether a field with this `name` says how an entry fared.
pub fn is_outcome(name: &str) -> bool {
    Name::of(name).has(&["status", "state", "result", "outcome", "reason", "code"])
}

/// Words of a flag that one entry's trouble sets.
const OF_TROUBLE: &[&str] = &[
    "status",
    "error",
    "errors",
    "failed",
    "partial",
    "truncated",
];
/// Words of a field that speaks of all entries at once.
const OF_ALL: &[&str] = &[
    "all",
    "every",
    "none",
    "no",
    "not",
    "nothing",
    "empty",
    "only",
    "complete",
    "cached",
    "hit",
    "unchanged",
];

/// Whether a single call's reply may set the field at this dotted `path` although its batch's does not, as with `all_sold_out`.
/// That is assumed of each number, such as a fee for small totals, and of each flag or enum that reports no trouble.
pub fn may_need_all_entries(path: &str, kind: &Kind) -> bool {
    let name = Name::of(path);
    name.has(OF_ALL)
        || match kind {
            Kind::String | Kind::Bytes | Kind::Message(_) => false,
            Kind::Bool | Kind::Enum(_) => !name.has(OF_TROUBLE),
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_or_a_sign_of_trouble_is_taken_to_show_in_a_batch() {
        for (path, kind, may_be_hidden) in [
            ("shipping_fee", Kind::Int32, true),
            ("stale", Kind::Bool, true),
            ("all_failed", Kind::Bool, true),
            ("partial", Kind::Bool, false),
            ("metadata.stale_view", Kind::String, false),
        ] {
            assert_eq!(may_need_all_entries(path, &kind), may_be_hidden, "{path}");
        }
    }

    #[test]
    fn only_an_index_or_a_revision_is_a_log_position() {
        for name in ["log_index", "raftIndex", "revision"] {
            assert!(is_log_position(name), "{name}");
        }
        for name in ["changeset_number", "invoice", "fencing_token", "index_id"] {
            assert!(!is_log_position(name), "{name}");
        }
    }

    #[test]
    fn a_value_is_recognised_under_a_shorter_name() {
        assert!(may_be_same_value("to_rev", "revision"));
        assert!(may_be_same_value("log_index", "index"));
        assert!(!may_be_same_value("log_index", "group_id"));
    }
}

/// What the name of a number beside the parts suggests that it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counts {
    /// The entries that succeeded, or all.
    Entries,
    /// The entries that were refused, for whatever reason.
    Refusals,
    /// Entries of one kind, such as duplicates, which may or may not be refused.
    OneKind,
}

/// `None` if the `name` suggests nothing.
#[must_use]
pub fn counts(name: &str) -> Option<Counts> {
    let refused = [
        "error", "errors", "failed", "failure", "failures", "rejected", "refused",
    ];
    Some(match loader::counted(name, "batch", "entries")? {
        loader::Counted::All | loader::Counted::Successes => Counts::Entries,
        loader::Counted::Failures if Name::of(name).has_word(&refused) => Counts::Refusals,
        loader::Counted::Failures => Counts::OneKind,
    })
}

/// Whether a field, or a value of an enum, with this `name` suggests that an entry was turned down.
#[must_use]
pub fn suggests_refusal(name: &str) -> bool {
    Name::of(name).is_refusal()
}
