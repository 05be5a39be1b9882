//! Which fields are keys, positions, headers and counts. The lists are frozen.

use super::has_word;

/// The last words of names that identify a record.
const KEY_WORDS: [&str; 10] = [
    "id", "key", "name", "digest", "uuid", "uid", "hash", "path", "uri", "url",
];
const INDEX_NAMES: [&str; 5] = ["index", "idx", "position", "entry_index", "request_index"];
/// Fields that count the rows of a request.
const COUNT_NAMES: [&str; 5] = ["num_rows", "row_count", "rows", "n_rows", "num_entries"];
/// Words in the names of messages that describe the call, rather than some resource.
const HEADER_WORDS: [&str; 13] = [
    "header", "head", "meta", "metadata", "base", "common", "context", "response", "resp",
    "result", "outcome", "summary", "status",
];
/// Names that mean a failure of the call in any message.
const ERROR_NAMES: [&str; 5] = ["error", "errors", "err", "failure", "failures"];
/// Words that make a number with an error's name a count, and not a code or a time.
const COUNT_WORDS: [&str; 12] = [
    "count",
    "cnt",
    "num",
    "total",
    "errors",
    "failed",
    "failures",
    "rejected",
    "rejections",
    "unprocessed",
    "entries",
    "items",
];
/// Words by which a flag is about some of the entries. A plain `success` or `failed` may mean a rollback.
const SOME_WORDS: [&str; 10] = [
    "has", "have", "had", "any", "some", "all", "partial", "contains", "errors", "failures",
];

/// Whether a field of this name may identify a record.
pub fn is_key_name(name: &str) -> bool {
    let last = name.rsplit('_').next().unwrap_or(name);
    KEY_WORDS.contains(&&*last.to_lowercase())
}

/// Whether a part's field holds the position of its entry.
pub(crate) fn is_index(name: &str) -> bool {
    INDEX_NAMES.contains(&name)
}

pub(crate) fn counts_rows(name: &str) -> bool {
    COUNT_NAMES.contains(&name)
}

pub(crate) fn describes_call(name: &str) -> bool {
    has_word(name, &HEADER_WORDS)
}

pub(crate) fn lists_statuses(name: &str) -> bool {
    has_word(name, &["statuses"])
}

pub(crate) fn is_error_of_call(name: &str) -> bool {
    ERROR_NAMES.contains(&name)
}

pub(crate) fn is_count(name: &str) -> bool {
    has_word(name, &COUNT_WORDS)
        && !has_word(name, &["code", "status", "errno", "at", "time", "index"])
}

pub(crate) fn is_flag_about_some(name: &str) -> bool {
    has_word(name, &SOME_WORDS)
}

pub(crate) fn is_text_about_some(name: &str) -> bool {
    has_word(name, &["partial", "first", "last"])
}

pub(crate) fn is_message_about_some(name: &str) -> bool {
    has_word(name, &["partial", "summary"])
}
