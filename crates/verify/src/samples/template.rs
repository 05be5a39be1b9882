//! Parses the placeholders in the strings of a sample. `samples/run.rs` fills them in, and
//! docs/verify.md lists them. Pure.
//!
//! A *word* is `{{run}}` or `{{number}}` together with the letters, digits, `-` and `_` around it,
//! or a named UUID. For example, `tasks/{{run}}-a` has the word `{{run}}-a`. Samples with the same
//! word concern the same record.

use std::collections::BTreeSet;

use serde_json::Value;

/// The placeholder for letters that are new in each run.
pub(crate) const RUN: &str = "{{run}}";
/// The placeholder for digits that are new in each run.
pub(crate) const NUMBER: &str = "{{number}}";
/// The placeholder for the number of the call in `ferry bench call`. In a sample, it means the same
/// as `{{number}}`.
pub const COUNTER: &str = "{{n}}";
/// The placeholder for a unique UUID. A named one, such as `{{uuid:a}}`, has the same value
/// throughout a run.
const UUID: &str = "{{uuid}}";
pub(crate) const NAMED_UUID: &str = "{{uuid:";
/// How deep placeholders may nest. Each level of base64 adds a third to the size.
pub(crate) const MAX_NESTING: usize = 8;
/// Longer text between double braces is not taken for a mistyped placeholder.
const MAX_NAME_BYTES: usize = 40;
/// The escape for two literal opening braces.
const BRACES: &str = "{{braces}}";
const OPEN: &str = "{{";
const CLOSE: &str = "}}";

/// A piece of a string: plain text, or one placeholder.
#[derive(Debug, PartialEq)]
pub(crate) enum Part<'a> {
    Text(&'a str),
    /// A word, as the module's comment defines it.
    Word(&'a str),
    /// `{{a.name}}`: a field of the reply to the sample named `a`.
    Reply {
        sample: &'a str,
        path: &'a str,
    },
    /// `{{base64:…}}`.
    Base64(&'a str),
    /// `{{sha256:…}}`.
    Sha256(&'a str),
    /// A `{{base64:…}}` or `{{sha256:…}}` that nests more than [`MAX_NESTING`] levels deep.
    TooDeep,
    /// Text that looks like a placeholder, but is none, and is sent unchanged.
    Unknown(&'a str),
}

/// The words and replies that a request takes from its run. A request without any is the same in
/// every run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Needs {
    pub(crate) words: BTreeSet<String>,
    /// The names of the samples whose replies the request uses.
    pub(crate) replies: BTreeSet<String>,
}

impl Needs {
    pub(crate) fn of(request: &Value) -> Self {
        let mut needs = Self::default();
        needs.add_value(request);
        needs
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty() && self.replies.is_empty()
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        self.words.extend(other.words.iter().cloned());
        self.replies.extend(other.replies.iter().cloned());
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        Self {
            words: &self.words - &other.words,
            replies: &self.replies - &other.replies,
        }
    }

    fn add_value(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.add_text(text),
            Value::Array(all) => all.iter().for_each(|element| self.add_value(element)),
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.add_text(name);
                    self.add_value(field);
                }
            }
            _ => {}
        }
    }

    fn add_text(&mut self, text: &str) {
        for part in parts(text) {
            match part {
                Part::Text(_) | Part::TooDeep | Part::Unknown(_) => {}
                Part::Word(word) => _ = self.words.insert(word.to_owned()),
                Part::Reply { sample, .. } => _ = self.replies.insert(sample.to_owned()),
                Part::Base64(inner) | Part::Sha256(inner) => self.add_text(inner),
            }
        }
    }
}

pub(crate) fn is_word_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '-' || letter == '_'
}

/// Splits `text` into plain text and placeholders. Braces that form no placeholder stay text.
pub(crate) fn parts(mut text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    while let Some(open) = text.find(OPEN) {
        let (start, end, part) = if starts_with_seed(&text[open..]).is_some() {
            let start = text[..open].trim_end_matches(is_word_char).len();
            let end = open + word_len(&text[open..]);
            (start, end, Part::Word(&text[start..end]))
        } else if let Some((len, part)) = placeholder(&text[open..]) {
            (open, open + len, part)
        } else {
            (open, open + 1, Part::Text("{"))
        };
        parts.extend([Part::Text(&text[..start]), part]);
        text = &text[end..];
    }
    parts.push(Part::Text(text));
    parts.retain(|part| *part != Part::Text(""));
    parts
}

/// Escapes each reference to a reply in `text`, such as `{{a.name}}`, so that it is sent as plain
/// text.
pub(crate) fn escape_references(text: &str) -> String {
    let mut escaped = text.to_owned();
    for part in parts(text) {
        if let Part::Reply { sample, path } = part {
            let reference = [sample, ".", path, CLOSE].concat();
            escaped = escaped.replace(&[OPEN, &reference].concat(), &[BRACES, &reference].concat());
        }
    }
    escaped
}

fn starts_with_seed(text: &str) -> Option<&str> {
    text.strip_prefix(RUN).or_else(|| text.strip_prefix(NUMBER))
}

fn word_len(text: &str) -> usize {
    let mut rest = text;
    while let Some(after) = starts_with_seed(rest) {
        rest = after.trim_start_matches(is_word_char);
    }
    text.len() - rest.len()
}

/// Parses the placeholder at the start of `text`. Returns its length in bytes, and the part.
fn placeholder(text: &str) -> Option<(usize, Part<'_>)> {
    let mut depth = 0;
    let mut end = 0;
    loop {
        let rest = &text[end..];
        if rest.starts_with(OPEN) {
            depth += 1;
            end += OPEN.len();
        } else if rest.starts_with(CLOSE) {
            depth -= 1;
            end += CLOSE.len();
        } else {
            end += rest.chars().next()?.len_utf8();
        }
        if depth == 0 {
            break;
        }
        if depth > MAX_NESTING {
            let nests = text.starts_with("{{base64:") || text.starts_with("{{sha256:");
            return nests.then_some((text.len(), Part::TooDeep));
        }
    }
    if text.starts_with(BRACES) {
        return Some((end, Part::Text(OPEN)));
    }
    let inner = &text[OPEN.len()..end - CLOSE.len()];
    if let Some(inner) = inner.strip_prefix("base64:") {
        return Some((end, Part::Base64(inner)));
    }
    if let Some(inner) = inner.strip_prefix("sha256:") {
        return Some((end, Part::Sha256(inner)));
    }
    let is_name = |name: &str| !name.is_empty() && name.chars().all(is_word_char);
    if inner.strip_prefix("uuid:").is_some_and(is_name) {
        return Some((end, Part::Word(&text[..end])));
    }
    let is_path = |letter| is_word_char(letter) || ".[]".contains(letter);
    if let Some((sample, path)) = inner.split_once('.')
        && !sample.is_empty()
        && !path.is_empty()
        && inner.chars().all(is_path)
    {
        return Some((end, Part::Reply { sample, path }));
    }
    let is_like_one = (1..=MAX_NAME_BYTES).contains(&inner.len()) && !inner.contains(['{', '}']);
    is_like_one.then_some((end, Part::Unknown(&text[..end])))
}

/// Applies `change` to each string in `value`, and to the keys of its maps.
pub(crate) fn change_texts(value: &mut Value, change: &mut impl FnMut(&mut String)) {
    match value {
        Value::String(text) => change(text),
        Value::Array(all) => all
            .iter_mut()
            .for_each(|element| change_texts(element, change)),
        Value::Object(fields) => {
            for (mut name, mut field) in std::mem::take(fields) {
                change(&mut name);
                change_texts(&mut field, change);
                fields.insert(name, field);
            }
        }
        _ => {}
    }
}

/// Replaces each `{{n}}` in `value` with `{{number}}`, and each `{{uuid}}` with a named UUID. The
/// name is made of `owner` and a count, so `owner` must be unique among the samples.
pub(crate) fn spell_out(value: &mut Value, owner: &str) {
    let mut count = 0;
    change_texts(value, &mut |text| {
        if !text.contains(OPEN) {
            return;
        }
        let counted = text.replace(COUNTER, NUMBER);
        let mut pieces = counted.split(UUID);
        *text = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            count += 1;
            *text += &format!("{NAMED_UUID}_{owner}_{count}{CLOSE}{piece}");
        }
    });
}

/// Escapes `text`, so that it expands to itself.
pub(crate) fn literal(text: &str) -> String {
    text.replace(OPEN, BRACES)
}

/// Returns a warning about the first piece of `text` that looks like a placeholder but is none. A
/// reference such as `{{a.id}}` is a placeholder only if `has_names` says that some sample has a
/// name.
pub fn placeholder_warning(text: &str, has_names: bool) -> Option<String> {
    parts(text).into_iter().find_map(|part| {
        let written = match part {
            Part::Unknown(COUNTER | UUID) => return None,
            Part::Unknown(written) => written.to_owned(),
            Part::Reply { sample, path } if !has_names => [OPEN, sample, ".", path, CLOSE].concat(),
            Part::Base64(inner) | Part::Sha256(inner) => return placeholder_warning(inner, has_names),
            _ => return None,
        };
        Some(format!("{written} is no placeholder, and is sent as text; use {RUN}, {NUMBER} or {UUID}, or write {BRACES} for {OPEN}"))
    })
}

#[cfg(test)]
mod tests {
    use super::{Part::*, *};

    #[test]
    fn a_word_reaches_to_its_separators() {
        assert_eq!(
            parts("tasks/x-{{run}}-a{{number}}1 é"),
            [Text("tasks/"), Word("x-{{run}}-a{{number}}1"), Text(" é")]
        );
    }

    #[test]
    fn placeholders_nest() {
        let reply = Reply {
            sample: "a",
            path: "ids[0]",
        };
        assert_eq!(
            parts("{{sha256:blob {{run}}}}{{a.ids[0]}}"),
            [Sha256("blob {{run}}"), reply]
        );
    }

    #[test]
    fn other_braces_stay_text() {
        for text in ["{{ name }}", "{{é", "a}} {{b", "{{.x}}", "{{{"] {
            let joined = parts(text).into_iter().map(|part| match part {
                Text(text) | Unknown(text) => text,
                other => panic!("{other:?} in {text}"),
            });
            assert_eq!(String::from_iter(joined), text);
        }
    }
}
