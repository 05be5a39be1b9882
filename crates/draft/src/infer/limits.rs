//! Drafts `window.max_entries` from the maximum length that a list's validation rule or comment
//! states.

use std::sync::LazyLock;

use prost_reflect::{DynamicMessage, FieldDescriptor, Value};
use regex::Regex;

use super::{
    draft::{Draft, InShort},
    fields::name,
};
use crate::edit::Key;
use crate::vocabulary::{Name, ends_counted_phrase};

/// The name of the limit in protovalidate, protoc-gen-validate and OpenAPI.
const RULE: &str = "max_items";

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the patterns of this file are valid")
}

static SENTENCE_END: LazyLock<Regex> = LazyLock::new(|| pattern(r"[.;]( |$)"));
static WRITTEN_RULE: LazyLock<Regex> =
    LazyLock::new(|| pattern(&format!(r"\b(?:{RULE} ?: ?|size: (?:[01]-|<=))([0-9]+)")));
static NUMBER: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b[0-9]+([,.][0-9]+| [0-9]{3})*\b"));
/// Matches the words that introduce an upper bound, such as "at most".
static BEFORE: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        r"\b(at most( \w+)?|up to|[01] ?(-|to)|(limited|restricted) to|capped at|between [01] and|(less|fewer) than( or equal to)?",
        r"|(no|not|cannot)( \w+){0,2} (exceed|(more|greater|larger) than)",
        r"|(max|maximum|limit)\b([^0-9]*(\bis|\bof|:|=))?) ?`?$"
    ))
});
/// Matches the words that follow an upper bound, such as "or fewer".
static AFTER: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^( \w+){0,2} (or fewer|or less|at most|max|maximum)\b"));
/// Matches the wording of Google's AIP-231 to AIP-235. That wording counts resources even if the
/// list holds only their names, so its noun need not match the list's name.
static AIP: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\bmaximum of [0-9,]+( \w+){1,4} can be \w+ in a( single)? batch"));
/// Captures the unit to which a bound applies, such as "request" in "per request".
static OF_EACH: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"(?:\b(?:each|per|every)\b|^an?\b) ?(?:\S+ (request|call)\b|`?(\w*))")
});

/// Returns `draft` with the lowest limit that the descriptors state for `list`, or `None` if they
/// state none.
pub(super) fn bounded(draft: &Draft, list: &FieldDescriptor) -> Option<Draft> {
    let file = list.parent_file();
    let locations = file
        .file_descriptor_proto()
        .source_code_info
        .iter()
        .flat_map(|info| &info.location);
    let comments = locations
        .filter(|place| place.path == list.path())
        .flat_map(|place| {
            [
                place.leading_comments(),
                ".",
                place.trailing_comments(),
                ".",
            ]
        });
    let text = Vec::from_iter(comments.flat_map(str::split_whitespace))
        .join(" ")
        .replace(char::is_control, "");

    let written = || written_rule(&text);
    let of_rule = in_options(&list.options())
        .or_else(written)
        .map(|most| (most, format!("{RULE}: {most}")));
    let mut names = vec![name(list)];
    names.extend(
        list.kind()
            .as_message()
            .map(|element| Name::of(element.name())),
    );
    let of_comment = SENTENCE_END
        .split(&text)
        .filter_map(|sentence| Some((in_sentence(sentence, &names)?, sentence.trim().to_owned())));
    let (most, quote) = of_rule
        .into_iter()
        .chain(of_comment)
        .filter(|(most, _)| *most > 0)
        .min()?;
    let draft = draft
        .clone()
        .comment_with(format!("The descriptors say: \"{quote}\"."), InShort::Kept);
    Some(draft.set(Key::MaxEntries, most))
}

/// Returns the limit of a validation rule that is written out in `text`, such as `max_items: 100`.
fn written_rule(text: &str) -> Option<u64> {
    WRITTEN_RULE.captures(text)?[1].parse().ok()
}

/// Returns the limit of a validation rule in `options`, at any depth.
fn in_options(options: &DynamicMessage) -> Option<u64> {
    let own = options
        .fields()
        .find(|(field, _)| field.name() == RULE)
        .and_then(|(_, value)| match value {
            Value::U64(most) => Some(*most),
            Value::U32(most) => Some((*most).into()),
            Value::I64(most) => (*most).try_into().ok(),
            Value::I32(most) => (*most).try_into().ok(),
            _ => None,
        });
    let inner = options
        .fields()
        .map(|(_, value)| value)
        .chain(options.extensions().map(|(_, value)| value));
    // Yandex's validation rule is a string with a range, such as `size: "1-100"`.
    let of_range = options.extensions().find_map(|(option, value)| {
        written_rule(&format!("{}: {}", option.name(), value.as_str()?))
    });
    own.or(of_range).or_else(|| {
        inner
            .filter_map(Value::as_message)
            .filter_map(in_options)
            .min()
    })
}

/// Returns the maximum number of entries that `sentence` allows, if it states one. `names` are the
/// names of the list and of its element type.
fn in_sentence(sentence: &str, names: &[Name]) -> Option<u64> {
    let lower = sentence.trim().to_ascii_lowercase();
    let names_entries = |words: &Name| {
        words.mentions_entries() || names.iter().any(|own| own.shares_word_with(words))
    };
    let is_other = |words: &Name| words.mentions_unit() && !names.iter().any(Name::mentions_unit);
    let bounds = NUMBER.find_iter(&lower).filter_map(|number| {
        let (before, after) = (&lower[..number.start()], &lower[number.end()..]);
        let after = after.split([',', '(', ')']).next()?.split(" and ").next()?;
        let counted = after
            .split_whitespace()
            .take(3)
            .take_while(|word| !ends_counted_phrase(word));
        let counted = Vec::from_iter(counted).join(" ");
        let is_bound = BEFORE.is_match(before)
            || AFTER.is_match(after)
            || before.ends_with("only ") && after.contains("allowed")
            || before.ends_with("more than ") && Name::of(after).mentions_rejection();
        let is_of_list = [before, after]
            .iter()
            .flat_map(|part| OF_EACH.captures_iter(part))
            .all(|each| {
                let word = each.get(1).or(each.get(2)).map_or("", |word| word.as_str());
                let scope = Name::of(word);
                scope.mentions_whole_list() || word.ends_with("request")
            });
        let counts_entries = if counted.contains(char::is_alphabetic) {
            // The counted noun is the phrase's first plural, or else its last word.
            let mut words = counted.split(' ');
            let noun = words
                .clone()
                .find(|word| word.ends_with('s'))
                .or(words.next_back())?;
            (names_entries(&Name::of(noun)) || AIP.is_match(&lower))
                && !is_other(&Name::of(&counted))
                && !counted.contains('/')
        } else {
            let subject = Name::of(before.rsplit([',', '(']).next()?);
            let is_counted = subject.mentions_count() && names_entries(&subject);
            let is_bare = subject.only_announces_bound();
            (is_bare || is_counted || subject.is_about_list()) && !is_other(&subject)
        };
        let is_exclusive = before.ends_with("less than ") || before.ends_with("fewer than ");
        let is_lower = is_exclusive && Name::of(before).reverses_bound();
        let most: u64 = number.as_str().replace([',', ' '], "").parse().ok()?;
        let is_about_reply = Name::of(after).has(&["returned"]);
        (is_bound && is_of_list && counts_entries && !is_lower && !is_about_reply)
            .then(|| most.saturating_sub(is_exclusive.into()))
    });
    // A list would not be limited to one entry, so a bound of 1 is about some subset of its
    // entries.
    bounds.filter(|most| *most > 1).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bound_on_the_number_of_entries_is_taken() {
        for (sentence, most) in [
            (
                "A maximum of 20 points can be created in one request",
                Some(20),
            ),
            (
                "The maximum number of `Point` objects per `Create` request is 200",
                Some(200),
            ),
            ("Each request may hold up to 1,000 data points", Some(1000)),
            (
                "A maximum of 100 tasks can be deleted in a batch",
                Some(100),
            ),
            ("A maximum of 100 bytes can be sent in a batch", None),
            ("The points (max 50)", Some(50)),
            ("The list must not contain more than 25 items", Some(25)),
            ("Send 30 points or fewer", Some(30)),
            ("It takes fewer than 10 points", Some(9)),
            ("At most 10 points, each of at most 5 labels", Some(10)),
            ("Each point may have at most 10 items", None),
            ("A project has at most 10 points", None),
            (
                "You can at most embed 128 inputs in a single request",
                Some(128),
            ),
            ("Must contain 1-20 points", Some(20)),
            ("Requests with more than 20 points are rejected", Some(20)),
            ("Up to 10 000 points", Some(10_000)),
            ("At most 1 point may be marked primary", None),
            ("Rate limited to 5 requests/s", None),
            ("Points can have up to 5 point labels", None),
            ("At most 64 characters", None),
            ("The maximum size is 1.5 MB", None),
            ("The maximum length of a point is 64", None),
            ("Up to 10 points per second", None),
            ("At most 10 points are returned", None),
            ("At least 2 points, as in RFC 3339", None),
        ] {
            assert_eq!(
                in_sentence(sentence, &[Name::of("points")]),
                most,
                "{sentence}"
            );
        }
    }
}
