//! Removes the comments of `ferry init` that no longer hold. A comment counts as ferry's only in its own wording.

use std::sync::LazyLock;

use regex::Regex;

use crate::sections::{Method, Mode, Policy};

/// The most lines over which one comment is wrapped.
const MAX_LINES: usize = 12;

/// What the head of a draft says.
const HEAD: [&str; 5] = [
    "Written by `ferry init`, from names and types alone.",
    "In observe mode all calls are forwarded, and /plan forecasts the batches.",
    "Methods in enforce mode are batched, and all others are forwarded.",
    "`ferry verify --write` tests it at a staging server, and enforces what passes.",
    "Only you can say that a batch of writes is one transaction: `verify` asks, or takes --atomic METHOD.",
];
pub(super) const BY_POSITION: &str =
    "Parts go by position. Only `ferry verify` can confirm that the server keeps their order.";
pub(super) const GUESSED_LIFT: &str =
    "A guess. Enforce it only after `ferry verify` has compared both forms.";

static DOUBT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^Check before you enforce it: ([^.]|\.\S)+\.$"));
static WARNING: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^About the first draft \(`ferry check` warns if it still holds\): (.*(match: position|ABORTED\]\}|or reply\.errors|that are ok|or tensors|subresponse_field: \S+))$",
    )
});

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the patterns of this file are valid")
}

/// The `text` of `policy` without its stale comments, after the methods with these selectors were `verified`.
pub fn without_stale_remarks(text: &str, policy: &Policy, verified: &[&str]) -> String {
    let lines = Vec::from_iter(text.split_inclusive('\n'));
    let has_passed =
        |rule: &Method| rule.mode == Mode::Enforce && verified.contains(&&rule.path[1..]);
    let mut kept = String::new();
    let mut place = 0;
    while let Some(line) = lines.get(place) {
        let comments = Vec::from_iter(
            lines[place..]
                .iter()
                .map_while(|line| line.trim().strip_prefix('#'))
                .map(str::trim),
        );
        // Comments stand above their rule, or inside it.
        let mut upwards = lines.iter().take(place + comments.len() + 1).rev();
        let selector = upwards.find_map(|line| line.trim().strip_prefix("- selector: "));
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
    let rules = rule.plan.rules();
    if let Some(found) = WARNING.captures(comment) {
        let is_one = !found[1].contains("About the first draft");
        return is_one
            && !rules
                .warnings
                .iter()
                .any(|warning| found[1].starts_with(&**warning));
    }
    let last_word = comment.rsplit(' ').next().unwrap_or_default();
    rules.has_call_id() && comment == super::fields::suggest_call_id(last_word)
        || has_passed
            && (comment == BY_POSITION || comment == GUESSED_LIFT || DOUBT.is_match(comment))
}
