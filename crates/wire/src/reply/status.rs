//! Reads a status that a service puts inside its reply, for one entry or for the whole batch, and
//! converts it to a gRPC status. A status in the form of a text is classified by its words.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::split::EntryStatus;
use crate::{
    encoding::{Malformed, ValueType, records},
    plan::{Fails, StatusRule, SuccessCode},
};

/// The gRPC code for a failure that has no code of its own.
const UNKNOWN: i32 = 2;
/// A word that contains one of these stems reports a failure.
const FAILURE_STEMS: [&str; 8] = [
    "err", "fail", "invalid", "denied", "reject", "not", "conflict", "exists",
];
/// Stems of words that contain a failure stem by chance, such as "transferred" and "notified".
const HARMLESS_STEMS: [&str; 4] = ["ferr", "notif", "noted", "overrid"];
/// More words that suggest a failure. They only keep a text from being judged harmless.
const TROUBLE_WORDS: [&str; 12] = [
    "rolled",
    "rollback",
    "aborted",
    "timeout",
    "timed",
    "unable",
    "unavailable",
    "exceeded",
    "refused",
    "full",
    "deadlock",
    "exception",
];
const SUCCESS_WORDS: [&str; 13] = [
    "ok",
    "okay",
    "success",
    "successful",
    "successfully",
    "succeed",
    "succeeded",
    "done",
    "none",
    "noerror",
    "0",
    "200",
    "成功",
];
/// Words that report completed work, in addition to `SUCCESS_WORDS`.
const DONE_WORDS: [&str; 17] = [
    "accepted",
    "applied",
    "committed",
    "completed",
    "created",
    "added",
    "queued",
    "received",
    "upserted",
    "fine",
    "good",
    "inserted",
    "processed",
    "saved",
    "stored",
    "updated",
    "written",
];
/// Nouns that may occur in a report of completed work, as in "records saved".
const PLURALS: [&str; 4] = ["entries", "items", "records", "rows"];
/// Words that may accompany a word of success without changing its meaning.
const NEUTRAL_WORDS: [&str; 13] = [
    "all",
    "the",
    "was",
    "is",
    "request",
    "operation",
    "call",
    "batch",
    "status",
    "completed",
    "processed",
    "stored",
    "created",
];

/// Returns the words of `text` in lower case. A phrase such as "no errors" becomes the word "ok".
fn words(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text).to_lowercase();
    let mut words: Vec<String> = Vec::new();
    for word in text.split(|letter: char| !letter.is_alphanumeric()) {
        let is_failure = matches!(word, "error" | "errors" | "failure" | "failures" | "failed");
        match words.last_mut() {
            Some(last) if is_failure && matches!(&**last, "no" | "without" | "0") => {
                *last = "ok".into();
            }
            _ if word.is_empty() => {}
            _ => words.push(word.into()),
        }
    }
    words
}

fn says_failure(text: &[u8]) -> bool {
    let has = |word: &str, stems: &[&str]| stems.iter().any(|stem| word.contains(stem));
    let is_failure = |word: &String| {
        has(word, &FAILURE_STEMS) && (has(word, &["error", "fail"]) || !has(word, &HARMLESS_STEMS))
    };
    words(text).iter().any(is_failure)
}

/// Returns whether `text` says that the call succeeded, and nothing else.
fn says_success(text: &[u8]) -> bool {
    let words = words(text);
    let is_success = |word: &String| SUCCESS_WORDS.contains(&&**word);
    let is_known = |word: &String| is_success(word) || NEUTRAL_WORDS.contains(&&**word);
    words.iter().any(is_success) && words.iter().all(is_known)
}

fn says_trouble(text: &[u8]) -> bool {
    says_failure(text)
        || words(text)
            .iter()
            .any(|word| TROUBLE_WORDS.contains(&&**word))
}

/// Returns whether `text` is empty, or reports only success or completed work. No list could cover
/// every error of a database, so each word must be known to be harmless, apart from one count such
/// as "2 letters".
fn is_harmless(text: &[u8]) -> bool {
    let is_done = |word: &str| {
        DONE_WORDS.contains(&word) || SUCCESS_WORDS.contains(&word) && !matches!(word, "0" | "none")
    };
    let is_known =
        |word: &str| is_done(word) || NEUTRAL_WORDS.contains(&word) || PLURALS.contains(&word);
    let mut words = words(text);
    let reports_work = words.iter().any(|word| is_done(word)) && !says_trouble(text);
    if let Some(count) = words
        .iter()
        .position(|word| word.parse::<NonZeroU64>().is_ok())
    {
        words.drain(count..words.len().min(count + 2));
    }
    text.is_empty() || says_success(text) || reports_work && words.iter().all(|word| is_known(word))
}

impl SuccessCode {
    /// Returns whether this code in `holder` means success, despite the error `text`. A code of 0
    /// may just be unset, so it overrules only a harmless text.
    fn overrules(&self, holder: &[u8], text: &[u8]) -> Result<bool, Malformed> {
        Ok(match self.at.value {
            ValueType::Text => self
                .at
                .find(holder)?
                .is_some_and(|text| says_success(&text)),
            _ => {
                let code = self.at.number(holder)?;
                self.ok.contains(&code) && (code != 0 || is_harmless(text))
            }
        })
    }
}

impl StatusRule {
    /// Returns the number of the holder's top-level field that contains the status.
    pub(crate) fn field(&self) -> Option<u32> {
        let paths = std::iter::once(&self.at).chain(&self.codes);
        let mut paths = paths.chain(&self.message);
        paths.find_map(|path| Some(path.steps.first()?.number))
    }

    /// Returns whether the rule has codes that can overrule the error `text`, and all of them do.
    fn is_overruled(&self, holder: &[u8], text: &[u8]) -> Result<bool, Malformed> {
        for code in &self.overruled_by {
            if !code.overrules(holder, text)? {
                return Ok(false);
            }
        }
        Ok(!self.overruled_by.is_empty())
    }

    /// Returns the failure that `holder` reports, if any, as the service's own code and a gRPC
    /// status.
    pub fn failure(&self, holder: &[u8]) -> Result<Option<(i64, EntryStatus)>, Malformed> {
        let Some(status) = self.at.find(holder)? else {
            return Ok(None);
        };
        let mut failed = None;
        for path in &self.codes {
            let code = path.number(&status)?;
            failed = failed.or((!self.ok.contains(&code)).then_some(code));
        }
        let has_failed = match self.fails {
            Fails::ByCode => false,
            Fails::ByWords => says_failure(&status),
            Fails::ByOutcome => {
                says_failure(&status) || words(&status).iter().any(|word| word == "declined")
            }
            Fails::IfFilled => !status.is_empty(),
            Fails::IfPresent => true,
        };
        if failed.is_none() && !has_failed {
            return Ok(None);
        }
        let text = self.message.as_ref().map(|path| path.find(&status));
        let text = text.transpose()?.flatten().unwrap_or_default();
        let is_only_filled = failed.is_none() && self.fails == Fails::IfFilled;
        if is_only_filled && says_success(&text) || self.is_overruled(holder, &text)? {
            return Ok(None);
        }
        let own = failed.unwrap_or(0);
        let mapped = self.mapped.iter().find(|(from, _)| *from == own);
        let kept = i32::try_from(own).ok().filter(|code| *code != 0);
        let code = mapped.map(|(_, to)| *to).or(self.otherwise).or(kept);
        // Keep the details only if the code is unchanged. Clients reject details whose code differs
        // from the status's.
        let has_details = code == kept
            && self.details.is_some()
            && (records(&status).flatten()).any(|record| Some(record.number) == self.details);
        let status = EntryStatus {
            code: code.unwrap_or(UNKNOWN),
            message: match (&self.message, failed) {
                (None, None) => "the upstream reports that this call failed".into(),
                (None, Some(code)) => format!("the upstream reports code {code} for this call"),
                _ => String::from_utf8_lossy(&text).into_owned(),
            },
            details: match has_details {
                true => Bytes::copy_from_slice(&status),
                false => Bytes::new(),
            },
        };
        Ok(Some((own, status)))
    }
}
