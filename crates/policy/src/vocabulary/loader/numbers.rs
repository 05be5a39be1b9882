//! What a number in a batch's reply says about its entries. The lists are frozen.

use super::{has_word, is_clear_failure, is_status, words};

/// Words that only say that entries are counted.
const COUNTING: &str =
    "count cnt n num number of total entry entries item items record records row rows received";
/// What has happened to an entry that succeeded.
const DONE: &str = "ok success successes successful succeeded accepted acked acknowledged added affected \
    appended applied committed completed created deleted done enqueued handled ingested inserted \
    persisted processed published removed saved sent stored updated upserted written";
/// What has happened to an entry that did not succeed.
const UNDONE: &str = "err error errors fail failed failure failures rejected rejections unprocessed \
    refused denied invalid dropped skipped ignored missing conflict conflicts duplicate duplicates";
/// The last words of times.
const TIMES: &str = "time timestamp ts at date duration elapsed latency took unix \
    sec secs seconds ms millis milliseconds us usec micros microseconds ns nanos nanoseconds";
/// The last words of positions in a log.
const POSITIONS: &str = "revision rev version epoch term lsn seq seqno sequence zxid";
/// The last words of positions that may as well be in the batch, such as the `last_index` that was stored.
const PLACES: &str = "index idx position offset";
/// Words that put such a position into a log.
const OF_LOG: &str = "applied base binlog commit committed journal log raft wal";
/// Words by which a time or a position may say that work is left, as in `retry_after_ms`.
const UNFINISHED: &str = "retry backoff throttle throttled delay resume stop stopped truncated partial pending bad \
    expected next until wait";

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

/// Which entries a number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    All,
    Successes,
    Failures,
}

/// What the field `name` counts, in the reply to a batch of calls of `method` whose entries are in `list`.
/// Each word has to be known: `bytes_written` counts no entries.
pub(crate) fn counted(name: &str, method: &str, list: &str) -> Option<Counted> {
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
        // `total_sessions` may be all that the server holds, and a noun by itself may be an id.
        [] if has_word(name, &["total"]) && all.iter().any(|word| is_noun(word)) => None,
        [] if has_word(name, &["count", "cnt", "n", "num", "total", "received"]) => {
            Some(Counted::All)
        }
        [word] if is_done(word) => Some(Counted::Successes),
        // `error` and `error_number` are codes.
        [word] if word.starts_with("err") && !has_word(name, &["errors", "count", "cnt"]) => None,
        [word] if is_in(UNDONE, word) => Some(Counted::Failures),
        _ => None,
    }
}

/// Whether a number of this `name` is a time or a position in a log.
pub(crate) fn is_time_or_position(name: &str, has_64_bits: bool) -> bool {
    let mut words = words(name);
    words.pop_if(|last| last == "number");
    let Some((last, rest)) = words.split_last() else {
        return false;
    };
    let is_in_log = rest.is_empty() && has_64_bits || rest.iter().any(|word| is_in(OF_LOG, word));
    is_in(TIMES, last) || is_in(POSITIONS, last) || is_in(PLACES, last) && is_in_log
}

/// Whether a time or a position of this `name` may report a failure, as `failed_index` does.
pub(crate) fn may_report_failure(name: &str) -> bool {
    let is_sign = |word: &String| is_in(UNDONE, word) || is_in(UNFINISHED, word);
    is_clear_failure(name) || is_status(name) || words(name).iter().any(is_sign)
}
