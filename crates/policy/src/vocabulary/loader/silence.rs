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
