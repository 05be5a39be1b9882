//! Which fields say that a reply lacks some parts only for now. The lists are frozen.

/// Words that say that there is more.
const MORE: [&str; 11] = [
    "next",
    "more",
    "truncated",
    "cursor",
    "partial",
    "unprocessed",
    "remaining",
    "deferred",
    "continuation",
    "incomplete",
    "unreachable",
];
/// Words of fields that confirm an absence, or that every reply has.
const HARMLESS: [&str; 9] = [
    "missing",
    "found",
    "absent",
    "header",
    "time",
    "timestamp",
    "revision",
    "request",
    "total",
];
/// Words that make an index a position in a replicated log.
const LOG: [&str; 5] = ["applied", "commit", "committed", "log", "raft"];

/// Every capital letter begins a word here, also one that follows another.
fn has_word(name: &str, words: &[&str]) -> bool {
    let mut spaced = String::new();
    for letter in name.chars() {
        spaced.extend(
            letter
                .is_uppercase()
                .then_some('_')
                .into_iter()
                .chain(letter.to_lowercase()),
        );
    }
    spaced.split('_').any(|word| words.contains(&word))
}

pub(crate) fn is_about_quota(name: &str) -> bool {
    has_word(name, &["rate", "quota"])
}

pub(crate) fn announces_more(name: &str) -> bool {
    has_word(name, &MORE) || has_word(name, &["page"]) && has_word(name, &["token"])
}

pub(crate) fn is_harmless(name: &str) -> bool {
    has_word(name, &HARMLESS)
}

/// Each word has to be known: `resume_log_index` says where to go on.
pub(crate) fn is_log_index(name: &str) -> bool {
    let mut words = super::words(name);
    words.retain(|word| !matches!(&**word, "last" | "current"));
    words
        .pop_if(|last| matches!(&**last, "index" | "idx"))
        .is_some()
        && !words.is_empty()
        && words.iter().all(|word| LOG.contains(&&**word))
}
