//! Decides for the policy loader whether a number in a batch's reply is a count of entries, a time
//! or a position in a log. The word lists are frozen: see the parent module.

use super::{has_word, is_clear_failure, is_status, words};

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
/// Last words of fields that hold a time or a duration.
const TIMES: &str = "time timestamp ts at date duration elapsed latency took unix \
    sec secs seconds ms millis milliseconds us usec micros microseconds ns nanos nanoseconds";
/// Last words of fields that hold a position in a log.
const POSITIONS: &str = "revision rev version epoch term lsn seq seqno sequence zxid";
/// Last words of fields that hold a position either in a log or in the batch. For example,
/// `last_index` may be the last entry of the batch that was stored.
const PLACES: &str = "index idx position offset";
/// Words which show that a position from `PLACES` is in a log, as in `raft_index`.
const OF_LOG: &str = "applied base binlog commit committed journal log raft wal";
/// Words which suggest that a time or a position reports unfinished work, as in `retry_after_ms`.
const UNFINISHED: &str = "retry backoff throttle throttled delay resume stop stopped truncated partial pending bad \
    expected next until wait";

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

/// Returns whether a number called `name` is a time or a position in a log. A bare `index` or
/// `offset` is taken for a log position only if it has 64 bits.
pub fn is_time_or_position(name: &str, has_64_bits: bool) -> bool {
    let mut words = words(name);
    words.pop_if(|last| last == "number");
    let Some((last, rest)) = words.split_last() else {
        return false;
    };
    let is_in_log = rest.is_empty() && has_64_bits || rest.iter().any(|word| is_in(OF_LOG, word));
    is_in(TIMES, last) || is_in(POSITIONS, last) || is_in(PLACES, last) && is_in_log
}

/// Returns whether a time or a position called `name` may report a failure, as `failed_index` does.
pub fn may_report_failure(name: &str) -> bool {
    let is_sign = |word: &String| is_in(UNDONE, word) || is_in(UNFINISHED, word);
    is_clear_failure(name) || is_status(name) || words(name).iter().any(is_sign)
}
