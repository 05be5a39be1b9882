//! Recognizes the fields by which a reply reports that it is incomplete, such as `next_page_token`.
//! A missing part then does not prove that its entry has no result. The policy loader uses this.

/// Words which suggest that the reply is incomplete.
const MORE: [&str; 12] = [
    "next",
    "more",
    "truncated",
    "cursor",
    "resume",
    "partial",
    "unprocessed",
    "remaining",
    "deferred",
    "continuation",
    "incomplete",
    "unreachable",
];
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
