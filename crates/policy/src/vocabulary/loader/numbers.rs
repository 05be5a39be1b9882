//! Recognizes the numbers in a batch's reply that seem to count entries, for the policy loader.

use super::{has_word, words};

/// Words that mark a count of entries, without saying which entries.
const COUNTING: &str =
    "count cnt n num number of total entry entries item items record records row rows received";
/// Words for entries that succeeded.
const DONE: &str = "ok success successes successful succeeded accepted acked acknowledged added affected \
    appended applied committed completed created deleted done enqueued handled ingested inserted \
    persisted processed published removed saved sent stored updated upserted written";
/// Words for entries that did not succeed.
const UNDONE: &str = "err error errors fail failed failure failures rejected rejections unprocessed \
    refused denied invalid dropped skipped ignored missing conflict conflicts duplicate duplicates";
fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

/// The entries of a batch that a number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    All,
    Successes,
    Failures,
}

/// Returns which entries the reply field `name` counts, or `None` if it is not a count of entries.
/// `method` is the method's name, and `list` is the name of the field that holds the entries.
///
/// Every word of `name` must be recognized. For `InsertRows`, `rows_inserted` counts successes and
/// `failed_count` counts failures, but `bytes_written` gives `None`.
pub fn counted(name: &str, method: &str, list: &str) -> Option<Counted> {
    let own = [words(method), words(list)].concat();
    let is_noun = |word: &str| {
        own.iter()
            .any(|own| own.trim_end_matches('s') == word.trim_end_matches('s'))
    };
    let is_done = |word: &str| {
        let is_of_verb = word.starts_with(own[0].trim_end_matches(['e', 'y']));
        is_in(DONE, word) || is_of_verb && word.ends_with("ed")
    };
    let all = words(name);
    let mut rest = all.clone();
    rest.retain(|word| !is_in(COUNTING, word) && !is_noun(word));
    match &rest[..] {
        // `total_sessions` may count all sessions on the server. A noun without a counting word may
        // be an id, and falls through to the last arm.
        [] if has_word(name, &["total"]) && all.iter().any(|word| is_noun(word)) => None,
        [] if has_word(name, &["count", "cnt", "n", "num", "total", "received"]) => {
            Some(Counted::All)
        }
        [word] if is_done(word) => Some(Counted::Successes),
        // `error` and `error_number` are error codes, not counts.
        [word] if word.starts_with("err") && !has_word(name, &["errors", "count", "cnt"]) => None,
        [word] if is_in(UNDONE, word) => Some(Counted::Failures),
        _ => None,
    }
}
