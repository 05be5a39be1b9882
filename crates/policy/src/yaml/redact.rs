//! Keeps the values of environment variables, and the credentials in URLs, out of error messages.
//! `spelling` registers the strings to hide, and `Found::finish` applies the replacements.
//!
//! Some errors come from libraries, and errors quote values in many ways. The redaction therefore
//! works on the finished text of each message.

use std::{cmp::Reverse, fmt};

use super::Position;

/// The minimum length of a *distinct* string, which is one that is unlikely to occur in an error by
/// chance.
const MIN_DISTINCT_BYTES: usize = 6;
/// The minimum length of a distinct string that has only lower-case letters, and so may be an
/// ordinary word.
const MIN_DISTINCT_WORD_BYTES: usize = 12;

/// The strings that errors must not show, each with its replacement.
#[derive(Default)]
pub(crate) struct Redactions(Vec<Redaction>);

/// Omits the strings, which may be secrets.
impl fmt::Debug for Redactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redactions").finish_non_exhaustive()
    }
}

struct Redaction {
    at: Position,
    hidden: String,
    shown: String,
    /// Whether `hidden` is the entire value at `at`, rather than a piece of it. If it is also
    /// distinct, it is hidden in errors at other positions too, since they may quote the value.
    is_whole: bool,
}

impl Redactions {
    /// Makes errors show `shown` in place of `hidden`, which is one spelling of the entire value at
    /// `at`.
    pub(super) fn value(&mut self, at: Position, hidden: &str, shown: &str) {
        self.add(at, hidden, shown, true);
    }

    /// Makes errors at `at` show `${name}` in place of the variable's `value`, and of each piece of
    /// it, such as the method in a selector. Only distinct strings are replaced.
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

    /// Returns `error`, a message about the value at `at`, with the hidden strings replaced.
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
            // The string may occur by chance. An error has the form "key: value: remedy", so
            // replace only the first whole-word match after the key. The remedy may contain the
            // same word.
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

/// Returns `url` with its user information and its query replaced by `***`. The user information is
/// kept if the password is just a variable reference, `${NAME}`.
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
