//! Guesses from its name what a field of a reply reports, such as a status, a time or a count.

use prost_reflect::Kind;

use super::{Name, loader};

const FAILURES: [&str; 5] = ["error", "failed", "failure", "unprocessed", "rejected"];
/// Words for a rejected entry, in addition to `FAILURES`.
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
/// Last words of fields that say when, where or at which revision a request was served. Such a
/// value is the same for all entries of a batch.
const SERVING_METADATA: &[&str] = &[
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
/// Words which suggest that such a field describes one record instead, as `new_revision` may.
const OF_A_RECORD: &[&str] = &["version", "new", "next"];
/// The words of a field such as `read_time`, which says when the request was served.
const MOMENTS: &[&str] = &[
    "time", "server", "read", "write", "commit", "snapshot", "current",
];
/// Words which show that an id or a name identifies the server or the call, as in `node_id` or
/// `trace_id`.
const SERVED_BY: &[&str] = &[
    "cluster", "member", "node", "server", "model", "request", "call", "trace",
];
/// Words of the fields that make up a status.
const OF_A_STATUS: &[&str] = &[
    "status", "error", "err", "code", "message", "msg", "reason", "detail", "success", "ok",
];
/// Words in the name of a list of the keys that a read did not find.
const NOT_FOUND: &[&str] = &["missing", "absent", "unknown", "not"];
/// Words of reply fields that do not hold the current record, but for example its previous value or
/// a header.
const ASIDES: [&str; 7] = [
    "prev", "previous", "old", "header", "status", "error", "metadata",
];
/// Words of fields that hold a time or a duration. Identical reads that run at the same moment may
/// share one such value.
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

/// Returns whether the field at the dotted `path` is named like a time or a duration.
pub fn is_clock(path: &str) -> bool {
    path.split(['.', '_']).any(|word| CLOCKS.contains(&word))
}

/// Returns whether a number called `name` may be a position in a log, rather than a number issued
/// to one call, such as a receipt number.
pub fn is_log_position(name: &str) -> bool {
    let name = Name::of(name);
    name.ends_in_one_of(SERVING_METADATA) || name.words().next_back().is_some_and(loader::is_index)
}

/// Returns whether two fields may hold the same value, because their names share a word. One name
/// may abbreviate the word, as with `to_rev` and `revision`.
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

    /// Returns whether the name suggests a gRPC status code. `error_code` does not, since it often
    /// holds the service's own codes.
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

    /// Returns whether the field says when, where or at which revision the request was served, and
    /// so is equally valid for every entry.
    pub(crate) fn is_serving_metadata(&self) -> bool {
        let is_servers = self.names_one() && self.has(SERVED_BY);
        // Any other time, such as `processing_time`, may be the cost of this particular call.
        let is_moment = self.ends_in_one_of(&["time"]) && self.has_only(MOMENTS);
        is_servers || is_moment || self.ends_in_one_of(SERVING_METADATA)
    }

    pub(crate) fn is_aside(&self) -> bool {
        self.has(&ASIDES)
    }
}

/// Words of a flag or an enum that a batch's reply sets if any one entry has a problem.
const OF_TROUBLE: &[&str] = &[
    "status",
    "error",
    "errors",
    "failed",
    "partial",
    "truncated",
];
/// Words of a field that may be set only if something holds for all entries.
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

/// Returns whether a reply may set the field at the dotted `path` only if a condition holds for all
/// entries, as with `all_sold_out`. A single call's reply could then set the field although the
/// reply to its batch does not.
///
/// Whatever its name, every number is assumed to be such a field: a fee for small totals is an
/// example. So is every flag or enum whose name does not report a problem.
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

/// The entries that a number beside the reply's parts seems to count, judging by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counts {
    /// All entries, or the entries that succeeded.
    Entries,
    /// The entries that were rejected, for any reason.
    Refusals,
    /// The entries of one kind, such as duplicates, which the service may or may not reject.
    OneKind,
}

/// Returns which entries a number called `name` seems to count, or `None` if it is not named like a
/// count of entries.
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

/// Returns whether a field or an enum value called `name` suggests that an entry was rejected.
#[must_use]
pub fn suggests_refusal(name: &str) -> bool {
    Name::of(name).is_refusal()
}
