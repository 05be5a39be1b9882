//! Removes stale comments that `ferry init` wrote into a user's policy. Used by
//! `ferry verify --write`.
//!
//! A comment is recognized as ferry's only by a wording that some release has written. Users' files
//! keep old wordings indefinitely, so this list is separate from the strings that `init` prints.
//! When such a string changes, add the new wording here and keep the old one.

use std::sync::LazyLock;

use regex::Regex;

use ferry_policy::{Method, Mode, Policy, rule_starts};

/// The maximum number of lines of one wrapped comment.
const MAX_LINES: usize = 12;

/// The comments at the top of a drafted policy. They are removed once any rule has passed `verify`.
const HEAD: [&str; 5] = [
    "Written by `ferry init`, from names and types alone.",
    "In observe mode all calls are forwarded, and /plan forecasts the batches.",
    "Methods in enforce mode are batched, and all others are forwarded.",
    "`ferry verify --write` tests it at a staging server, and enforces what passes.",
    "Only you can say that a batch of writes is one transaction: `verify` asks, or takes --atomic METHOD.",
];
/// The comments on a rule that are removed once that rule has passed `verify`.
const UNTIL_VERIFIED: [&str; 2] = [
    "Parts go by position. Only `ferry verify` can confirm that the server keeps their order.",
    "A guess. Enforce it only after `ferry verify` has compared both forms.",
];

static CALL_ID: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"^Calls that set \S+ do not merge\. If it only names a call, and is neither a key nor an ",
        r"idempotency key, take it out of any unbatchable_if and add: call_id: \S+$"
    ))
});
static DOUBT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^Check before you enforce it: ([^.]|\.\S)+\.$"));
static WARNING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^About the first draft \(`ferry check` warns if it still holds\): (.*(match: position|ABORTED\]\}|or reply\.errors|that are ok|that mean stored|or tensors|subresponse_field: \S+))$",
    )
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the patterns of this file are valid")
}

/// Returns `text`, the source of `policy`, without its stale comments. `verified` has the selectors
/// of the methods that `ferry verify` has verified.
pub fn without_stale_remarks(text: &str, policy: &Policy, verified: &[&str]) -> String {
    let lines = Vec::from_iter(text.split_inclusive('\n'));
    let has_passed =
        |rule: &Method| rule.mode == Mode::Enforce && verified.contains(&&rule.path[1..]);
    let starts = rule_starts(text).unwrap_or_default();
    let mut kept = String::new();
    let mut place = 0;
    while let Some(line) = lines.get(place) {
        let comments = Vec::from_iter(
            lines[place..]
                .iter()
                .map_while(|line| line.trim().strip_prefix('#'))
                .map(str::trim),
        );
        // A comment belongs to the rule that starts right below it, or else to the enclosing rule.
        let next_line = (place + comments.len() + 1) as u64;
        let start = starts.iter().rfind(|(line, _)| *line <= next_line);
        let selector = start.map(|(_, selector)| &**selector);
        let rule = policy
            .methods
            .iter()
            .find(|rule| Some(&rule.path[1..]) == selector);
        let is_stale = |count: &usize| {
            let comment = comments[..*count].join(" ");
            match rule {
                Some(rule) => is_outdated(&comment, rule, has_passed(rule)),
                None => HEAD.contains(&&*comment) && policy.methods.iter().any(has_passed),
            }
        };
        if let Some(count) = (1..=comments.len().min(MAX_LINES)).find(is_stale) {
            place += count;
        } else {
            kept += line;
            place += 1;
        }
    }
    kept
}

fn is_outdated(comment: &str, rule: &Method, has_passed: bool) -> bool {
    let rules = rule.plan.shape();
    if let Some(found) = WARNING.captures(comment) {
        let is_one = !found[1].contains("About the first draft");
        return is_one
            && !rules
                .warnings
                .iter()
                .any(|warning| found[1].starts_with(&**warning));
    }
    rules.has_call_id() && CALL_ID.is_match(comment)
        || has_passed && (UNTIL_VERIFIED.contains(&comment) || DOUBT.is_match(comment))
}
