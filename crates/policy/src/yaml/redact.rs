//! Keeps the values of variables, and credentials in URLs, out of errors.
//!
//! Errors also come from libraries and quote values in many ways, so their finished text is rewritten.

use std::cmp::Reverse;

use super::Position;

/// A shorter text may occur in an error by chance.
const MIN_DISTINCT_BYTES: usize = 6;
/// A lower-case word that is shorter than this may occur in an error by chance.
const MIN_DISTINCT_WORD_BYTES: usize = 12;

/// The texts that errors must not show.
#[derive(Debug, Default)]
pub(crate) struct Redactions(Vec<Redaction>);

#[derive(Debug)]
struct Redaction {
    at: Position,
    hidden: String,
    shown: String,
    /// Whether `hidden` is all of the value at `at`. Errors at other places may quote that too.
    is_whole: bool,
}

impl Redactions {
    /// Errors say `shown` for `hidden`, which is one spelling of the value at `at`.
    pub(super) fn value(&mut self, at: Position, hidden: &str, shown: &str) {
        self.add(at, hidden, shown, true);
    }

    /// Errors at `at` name this variable for its `value`, and for its parts, such as a method's name.
    pub(super) fn variable(&mut self, at: Position, name: &str, value: &str) {
        let parts = value.split(|c| !is_word(c)).chain(value.split('/'));
        for part in parts.chain([value]).filter(|part| is_distinct(part)) {
            self.add(at, part, &format!("${{{name}}}"), false);
        }
    }

    fn add(&mut self, at: Position, hidden: &str, shown: &str, is_whole: bool) {
        if !hidden.trim().is_empty() {
            self.0.push(Redaction {
                at,
                hidden: hidden.into(),
                shown: shown.into(),
                is_whole,
            });
        }
    }

    /// Rewrites an `error` about the value at `at`.
    pub(crate) fn apply(&self, at: Option<Position>, error: &str) -> String {
        let applies = |it: &&Redaction| Some(it.at) == at || it.is_whole && is_distinct(&it.hidden);
        let mut matches = Vec::new();
        for it in self.0.iter().filter(applies) {
            let starts = error.match_indices(&it.hidden).map(|(start, _)| start);
            let spans = starts.map(|start| start..start + it.hidden.len());
            if is_distinct(&it.hidden) {
                matches.extend(spans.map(|span| (span, it)));
                continue;
            }
            // An error has the key, then the value, then a remedy that may have the same word.
            let key_end = error.find(": ").unwrap_or(0);
            let mut spans = spans.filter(|span| span.start >= key_end);
            let quoted = spans.find(|span| {
                !error[..span.start].ends_with(is_word) && !error[span.end..].starts_with(is_word)
            });
            matches.extend(quoted.map(|span| (span, it)));
        }
        matches.sort_by_key(|(span, it)| (span.start, Reverse(span.end), Some(it.at) != at));
        let (mut out, mut end) = (String::new(), 0);
        for (span, it) in matches {
            if span.start >= end {
                out.extend([&error[end..span.start], &it.shown]);
            }
            end = end.max(span.end);
        }
        out + &error[end..]
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '-')
}

fn is_distinct(text: &str) -> bool {
    match text.bytes().all(|byte| byte.is_ascii_lowercase()) {
        true => text.len() >= MIN_DISTINCT_WORD_BYTES,
        false => text.len() >= MIN_DISTINCT_BYTES,
    }
}

/// `url` without its user information and query. A password that is only `${NAME}` stays.
pub(super) fn without_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    let (user, rest) = rest.split_at(rest.rfind('@').unwrap_or(0));
    let password = user.split_once(':').map_or(user, |it| it.1);
    let name = password
        .strip_prefix("${")
        .and_then(|it| it.strip_suffix('}'));
    let is_safe = user.is_empty() || name.is_some_and(|name| name.chars().all(is_word));
    let user = if is_safe { user } else { "***" };
    match rest.split_once('?') {
        Some((rest, _)) => format!("{scheme}{user}{rest}?***"),
        None => format!("{scheme}{user}{rest}"),
    }
}
