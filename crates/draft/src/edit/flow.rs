//! Formats a value as one line of flow YAML, in the style of a hand-written policy.

use serde_json::Value;

use super::parse;

/// The keys that come first in a map, in the manual's order. The others follow by the alphabet.
const LEADING_KEYS: [&str; 11] = [
    "field",
    "key",
    "code",
    "message",
    "is",
    "ok",
    "absent_is_zero",
    "codes",
    "else",
    "concurrency",
    "latency",
];

/// Formats `value` as one line of flow YAML. A text is quoted unless it is a plain word.
pub fn flow(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::Object(keys) => {
            let mut pairs = Vec::from_iter(keys);
            pairs.sort_by_key(|(key, _)| {
                let place = LEADING_KEYS.iter().position(|known| known == key);
                place.unwrap_or(LEADING_KEYS.len())
            });
            let pairs = pairs
                .into_iter()
                .map(|(key, value)| format!("{}: {}", flow_key(key), flow(value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(", "))
        }
        Value::String(text) if is_plain(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats the key of a map. A number needs no quotes there, since every key is read as a text.
fn flow_key(key: &str) -> String {
    if key.parse::<i64>().is_ok() {
        return key.to_owned();
    }
    flow(&key.into())
}

/// Returns whether YAML reads `text` as that same string without quotes.
fn is_plain(text: &str) -> bool {
    let is_word = text
        .starts_with(|first: char| first.is_ascii_alphanumeric() || "_.".contains(first))
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "_./:-".contains(letter));
    is_word && parse(text).is_ok_and(|read| read == text)
}
