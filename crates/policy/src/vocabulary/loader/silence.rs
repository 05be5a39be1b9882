//! Recognizes the fields by which a reply reports that it is incomplete, such as `next_page_token`.
//! A missing part then does not prove that its entry has no result. The policy loader uses this.

/// Words which suggest that the reply is incomplete.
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
/// Words of fields that are no sign of an incomplete reply: they confirm that a record is absent,
/// or every reply has them.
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
/// Words which show that an index is a position in a replicated log.
const LOG: [&str; 5] = ["applied", "commit", "committed", "log", "raft"];

/// Returns whether `name` contains one of `words`. Unlike in the parent module's `has_word`, every
/// capital letter begins a word, even directly after another capital.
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

pub fn is_about_quota(name: &str) -> bool {
    has_word(name, &["rate", "quota"])
}

pub fn announces_more(name: &str) -> bool {
    has_word(name, &MORE) || has_word(name, &["page"]) && has_word(name, &["token"])
}

pub fn is_harmless(name: &str) -> bool {
    has_word(name, &HARMLESS)
}

/// Returns whether `name` is an index in a replicated log, such as `last_applied_index`. Every word
/// must be recognized: `resume_log_index` does not match, because it says where to continue
/// reading.
pub fn is_log_index(name: &str) -> bool {
    let mut words = super::words(name);
    words.retain(|word| !matches!(&**word, "last" | "current"));
    words
        .pop_if(|last| matches!(&**last, "index" | "idx"))
        .is_some()
        && !words.is_empty()
        && words.iter().all(|word| LOG.contains(&&**word))
}
