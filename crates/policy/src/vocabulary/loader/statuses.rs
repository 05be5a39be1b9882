//! Which names mean a status, a success or a failure. The lists are frozen.

use super::{has_word, words};

const CODE_NAMES: [&str; 7] = [
    "code",
    "status_code",
    "error_code",
    "err_code",
    "errno",
    "status",
    "result",
];
const TEXT_NAMES: [&str; 9] = [
    "message",
    "error_message",
    "msg",
    "err_msg",
    "reason",
    "error",
    "description",
    "detail",
    "text",
];
const SUCCESS_WORDS: [&str; 6] = [
    "ok",
    "success",
    "succeeded",
    "successful",
    "accepted",
    "noerror",
];
const FAILURE_WORDS: [&str; 11] = [
    "err",
    "error",
    "errors",
    "failed",
    "failure",
    "failures",
    "fault",
    "exception",
    "rejected",
    "rejections",
    "unprocessed",
];
/// Further words in the names of codes that mean failure.
const CODE_WORDS: [&str; 12] = [
    "invalid",
    "denied",
    "not",
    "conflict",
    "exists",
    "duplicate",
    "timeout",
    "exceeded",
    "aborted",
    "unavailable",
    "forbidden",
    "fail",
];
/// Words that say so too, where a code is not presumed to be a failure.
const UNDONE_WORDS: [&str; 4] = ["rollback", "rolled", "canceled", "refused"];
/// Codes that mean success although another is called OK.
const DONE_NAMES: [&str; 5] = ["created", "updated", "stored", "done", "completed"];
/// Words of a flag that repeats an option of the request, such as `continue_on_error`.
const OPTION_WORDS: [&str; 4] = ["on", "ignore", "allow", "skip"];
/// Words, without a final s, of a list that has an element for every entry.
const RESULT_WORDS: [&str; 24] = [
    "result",
    "response",
    "resp",
    "reply",
    "replie",
    "answer",
    "outcome",
    "statu",
    "statuse",
    "code",
    "ack",
    "acknowledgement",
    "acknowledgment",
    "receipt",
    "item",
    "entry",
    "entrie",
    "record",
    "operation",
    "op",
    "write",
    "batch",
    "per",
    "list",
];

/// Whether a `list` has a usual name for results, such as `lease_results`. It may repeat words of the `subjects`,
/// which name the method and its entries. Any other word may restrict it to failures, as in `skipped_items`.
pub(crate) fn lists_results(list: &str, subjects: &[&str]) -> bool {
    let singular = |word: &String| word.strip_suffix('s').unwrap_or(word).to_owned();
    let known = Vec::from_iter(subjects.iter().flat_map(|subject| words(subject)));
    words(list)
        .iter()
        .map(singular)
        .all(|word| RESULT_WORDS.contains(&&*word) || known.iter().any(|own| singular(own) == word))
}

/// Whether the value of an enum, in snake case, means success.
pub(crate) fn is_success(name: &str) -> bool {
    name == "no_error"
        || has_word(name, &SUCCESS_WORDS) && !has_word(name, &["not", "partial", "partially"])
}

/// Whether a code means failure, where it is not presumed to.
pub(crate) fn is_clear_failure(name: &str) -> bool {
    is_failure_name(name)
        || has_word(name, &CODE_WORDS) && !has_word(name, &["modified", "changed"])
        || has_word(name, &UNDONE_WORDS)
}

pub(crate) fn is_true_on_success(name: &str) -> bool {
    let is_negated = has_word(name, &["no", "without", "free"]);
    let is_failure = is_failure_name(name) || has_word(name, &["partial", "partially"]);
    is_failure == is_negated
}

/// Whether a value means failure, in an enum that has none for success.
pub(crate) fn is_failed_state(name: &str) -> bool {
    has_word(name, &CODE_WORDS) || is_failure_name(name)
}

pub(crate) fn is_failure_name(name: &str) -> bool {
    has_word(name, &FAILURE_WORDS)
}

/// Whether a bool of this name is false for a write that was refused.
pub(crate) fn is_applied_flag(name: &str) -> bool {
    let name = name.strip_prefix("is_").unwrap_or(name);
    ["applied", "accepted", "stored", "committed"].contains(&name)
}

pub(crate) fn is_status(name: &str) -> bool {
    has_word(name, &["status", "statuses", "code", "codes", "errno"])
}

pub(crate) fn is_status_text(name: &str) -> bool {
    has_word(name, &["status", "statuses"])
}

pub(crate) fn is_status_type(name: &str) -> bool {
    has_word(name, &["status"])
}

pub(crate) fn repeats_option(name: &str) -> bool {
    has_word(name, &OPTION_WORDS)
}

pub(crate) fn is_success_flag(name: &str) -> bool {
    has_word(name, &SUCCESS_WORDS)
}

pub(crate) fn mentions_code(name: &str) -> bool {
    has_word(name, &["code"])
}

pub(crate) fn is_zero_on_success(name: &str) -> bool {
    has_word(name, &["code", "errno"])
}

pub(crate) fn is_none(name: &str) -> bool {
    has_word(name, &["none"])
}

pub(crate) fn is_unset(name: &str) -> bool {
    has_word(name, &["unspecified", "none"])
}

pub(crate) fn is_partial_code(name: &str) -> bool {
    has_word(name, &["partial", "partially", "some"])
}

pub(crate) fn is_status_number(name: &str) -> bool {
    CODE_NAMES[..6].contains(&name.trim_end_matches('s'))
}

pub(crate) fn is_code_field(name: &str) -> bool {
    code_fields().contains(&name)
}

pub(crate) fn is_done(name: &str) -> bool {
    DONE_NAMES.contains(&name)
}

/// The fields that may hold a status's code, the most likely first.
pub(crate) fn code_fields() -> Vec<&'static str> {
    [&CODE_NAMES[..], &SUCCESS_WORDS[..3]].concat()
}

/// The fields that may hold a status's text.
pub(crate) fn text_fields() -> &'static [&'static str] {
    &TEXT_NAMES
}
