//! Recognizes the names of keys, positions, headers and counts for the policy loader.

use super::{has_word, words};

/// The last words of names that identify a record.
const KEY_WORDS: [&str; 10] = [
    "id", "key", "name", "digest", "uuid", "uid", "hash", "path", "uri", "url",
];
/// The names of fields in which a part gives the position of its entry.
const INDEX_NAMES: [&str; 5] = ["index", "idx", "position", "entry_index", "request_index"];
/// The names of fields that hold the number of rows in a request.
const COUNT_NAMES: [&str; 5] = ["num_rows", "row_count", "rows", "n_rows", "num_entries"];
/// Words in the names of messages that describe the call, rather than some resource.
const HEADER_WORDS: [&str; 13] = [
    "header", "head", "meta", "metadata", "base", "common", "context", "response", "resp",
    "result", "outcome", "summary", "status",
];
/// Field names that mean a failure of the whole call, whichever message has the field.
const ERROR_NAMES: [&str; 5] = ["error", "errors", "err", "failure", "failures"];
/// Words which show that a number named like an error is a count, rather than a code or a time.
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
/// Returns whether a field called `name` may identify a record.
pub fn is_key_name(name: &str) -> bool {
    let last = name.rsplit('_').next().unwrap_or(name);
    KEY_WORDS.contains(&&*last.to_lowercase())
}

/// Returns whether a part's field called `name` holds the position of the part's entry.
pub fn is_index(name: &str) -> bool {
    INDEX_NAMES.contains(&name)
}

pub fn counts_rows(name: &str) -> bool {
    COUNT_NAMES.contains(&name)
}

pub fn describes_call(name: &str) -> bool {
    has_word(name, &HEADER_WORDS)
}

pub fn is_error_of_call(name: &str) -> bool {
    ERROR_NAMES.contains(&name)
}

pub fn is_count(name: &str) -> bool {
    has_word(name, &COUNT_WORDS)
        && !has_word(name, &["code", "status", "errno", "at", "time", "index"])
}

/// Returns whether a server may recognize a repeated write by a request's field called `name`, such
/// as `idempotency_key`, `request_id` or `client_token`.
pub fn may_identify_write(name: &str) -> bool {
    let words = words(name);
    let words = Vec::from_iter(words.iter().map(String::as_str));
    crate::vocabulary::is_idempotency_key(&words.join("_"))
        || matches!(
            words[..],
            [
                ..,
                "request" | "req" | "operation",
                "id" | "uuid" | "token" | "key"
            ] | [.., "client", "token"]
        )
}

/// Returns whether two names have a word in common.
pub fn share_word(one: &str, other: &str) -> bool {
    let others = words(other);
    words(one).iter().any(|word| others.contains(word))
}

/// Returns whether `list` is the plural of `name`, as `entries` is of `entry`, or is `name` with a
/// word such as `list`.
pub fn is_plural_of(list: &str, name: &str) -> bool {
    let stems = |name| {
        let own = words(name)
            .into_iter()
            .filter(|word| !matches!(&**word, "list" | "batch"));
        Vec::from_iter(own.map(|word| word.trim_end_matches(['s', 'e', 'y', 'i']).to_owned()))
    };
    list != name && stems(list) == stems(name)
}
