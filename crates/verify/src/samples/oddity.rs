//! Derives from a valid sample the unusual calls that users rarely write themselves, such as one
//! with an invalid value, an absent key or a key in capitals. An *oddity* is the way in which such
//! a call differs from its sample. The trials send these calls among valid ones. Pure.
//!
//! No change may make a write affect someone else's record. In particular, the key of a write is
//! never emptied or zeroed, since that may mean "all records", or name an existing one.

use std::fmt;

use ferry_draft::Effect;
use ferry_draft::vocabulary::is_range_word;
use ferry_policy::is_key_name;
use ferry_policy::json::UNKNOWN_FIELDS;
use prost_reflect::Kind;
use serde_json::{Value, json};

use super::{
    Sample,
    run::{Run, as_text},
    template::{NUMBER, Needs},
};

/// The most values of a sample that are changed, one at a time.
const MAX_VALUES: usize = 32;
/// The number of variants of `Change`.
const CHANGES_PER_VALUE: usize = 4;
/// The most oddities that `Oddity::selectors_of` returns.
const MAX_SELECTORS: usize = 8;
/// A prefix that most rules for names and texts reject.
const INVALID: &str = "-\u{1} ";
/// The prefix of an absent numeric key. With the eight digits of a seed, it gives a number between
/// 2.0 and 2.1 billion, which fits an int32 but is above the ids in use.
const HIGH: &str = "20";

/// How a call differs from its sample.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Oddity {
    None,
    /// The call has been sent once before, so its record already exists or is already deleted.
    Repeated,
    /// The sample on this line has updated or deleted the call's record.
    After(usize),
    /// The value at this JSON pointer is changed.
    Changed(String, Change),
    /// The field at this JSON pointer is set to this value.
    Added(String, Value),
    /// This top-level field of the request is set to this value, which may select other records.
    Selector(String, Value),
}

/// A change to one value of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Replaces the value with a key that no record has. With `is_fresh`, each call gets a
    /// different key, as it does from a value with a placeholder.
    Unknown {
        is_fresh: bool,
    },
    Invalid,
    Empty,
    Capitals,
}

impl fmt::Display for Oddity {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => write!(to, "a valid call"),
            Self::Repeated => write!(to, "a call that was made before"),
            Self::After(line) => write!(to, "a call after the write on line {line}"),
            Self::Added(pointer, _) => write!(to, "a call with {}", field_name(pointer)),
            Self::Selector(field, value) => write!(to, "calls with {field}: {value}"),
            Self::Changed(pointer, change) => {
                let field = field_name(pointer);
                match change {
                    Change::Unknown { .. } => write!(to, "a call with an unknown {field}"),
                    Change::Invalid => write!(to, "a call with an invalid {field}"),
                    Change::Empty => write!(to, "a call with an empty {field}"),
                    Change::Capitals => write!(to, "a call with its {field} in capitals"),
                }
            }
        }
    }
}

impl Oddity {
    /// Returns the oddities that change one value of `sample`. `shared` are the placeholders that
    /// all its calls have in common, and `reads` are the samples that read its record.
    ///
    /// Returns none for a write, other than a create or a put, whose fields look like a range. A
    /// changed bound could reach other records. If the write `changes_real` records, no amount is
    /// changed, since the server might apply it to them.
    pub(crate) fn changes_of(
        sample: &Sample,
        shared: &Needs,
        reads: &[&Sample],
        changes_real: bool,
    ) -> Vec<Self> {
        let is_own = |value: &Value| !Needs::of(value).without(shared).is_empty();
        let is_key =
            |pointer: &str| is_key_name(&Vec::from_iter(words(field_name(pointer))).join("_"));
        let is_fresh = is_own(&sample.request);
        let creates = matches!(sample.effect, Effect::Create | Effect::Store);
        let mut values = leaves(&sample.request);
        let has_range =
            |(pointer, _): &(String, &Value)| words(pointer).any(|word| is_range_word(&word));
        if !creates && sample.effect != Effect::Read && values.iter().any(has_range) {
            return Vec::new();
        }
        // A field's name cannot prove that the field is no key. The proof is a read that finds the
        // record without it.
        let read_by = Vec::from_iter(reads.iter().flat_map(|read| leaves(&read.request)));
        let is_read_by = |pointer: &str, value: &Value| {
            read_by.iter().any(|(other, key)| {
                let key = as_text(key).unwrap_or_default();
                let name = field_name(pointer);
                words(field_name(other)).eq(words(name))
                    || key.contains(&format!(".{name}"))
                    || as_text(value).is_some_and(|text| is_own(value) && key.contains(&text))
            })
        };
        let has_own_key = values.iter().any(|(pointer, value)| {
            is_own(value) && (is_read_by(pointer, value) || is_key(pointer))
        });
        let is_read_by_reply = reads.iter().any(|read| {
            sample
                .name
                .as_ref()
                .is_some_and(|name| read.needs.replies.contains(name))
        });
        let has_assigned_key = sample.effect == Effect::Create && is_read_by_reply && is_fresh;
        let may_empty = |pointer: &str, value: &Value| {
            // Even if the server assigns the id, a value with a placeholder may be a natural key.
            let stays_new = has_own_key || has_assigned_key && !is_own(value);
            creates
                && stays_new
                && !reads.is_empty()
                && !is_key(pointer)
                && !is_read_by(pointer, value)
        };
        if changes_real {
            values.retain(|(pointer, value)| is_key(pointer) || !is_amount(value));
        }
        values.sort_by_key(|(_, value)| Needs::of(value).is_empty());
        values.truncate(MAX_VALUES);
        let mut changes = Vec::new();
        for (pointer, value) in values {
            let mut add = |change| changes.push(Self::Changed(pointer.clone(), change));
            let may_be_key = is_own(value) || is_key(&pointer) || value.is_string();
            if may_be_key && (is_fresh || sample.effect == Effect::Read) {
                add(Change::Unknown {
                    is_fresh: is_own(value),
                });
            }
            add(Change::Invalid);
            if sample.effect == Effect::Read || may_empty(&pointer, value) {
                add(Change::Empty);
            }
            if is_own(value) {
                add(Change::Capitals);
            }
        }
        changes
    }

    /// Returns an upper bound on the number of oddities that `changes_of` returns.
    pub(crate) fn max_changes(sample: &Sample) -> usize {
        CHANGES_PER_VALUE * leaves(&sample.request).len().min(MAX_VALUES)
    }

    /// Returns oddities that each give another value to a top-level bool, enum or number of a read.
    /// Any such field may make the read select further records.
    pub(crate) fn selectors_of(sample: &Sample) -> Vec<Self> {
        let mut selectors = Vec::new();
        for field in sample.method.input().fields().filter(|it| !it.is_list()) {
            let names = [field.name(), field.json_name()];
            let name = names
                .into_iter()
                .find(|it| sample.request.get(it).is_some());
            let name = name.unwrap_or(field.name());
            let own = &sample.request[name];
            let values = match field.kind() {
                _ if !Needs::of(own).is_empty() => Vec::new(),
                Kind::Message(_) | Kind::String | Kind::Bytes => Vec::new(),
                Kind::Bool => vec![json!(*own != json!(true))],
                Kind::Enum(all) => Vec::from_iter(all.values().nth(1).map(|it| json!(it.name()))),
                _ if own.is_null() => vec![json!(1)],
                _ => vec![json!(0), json!(1)],
            };
            let others = values.into_iter().filter(|value| value != own);
            selectors.extend(others.map(|value| Self::Selector(name.to_owned(), value)));
        }
        selectors.truncate(MAX_SELECTORS);
        selectors
    }

    /// Applies the oddity to a `request` of this `run`. Returns `None` if the field is missing, or
    /// a change leaves its value the same.
    pub(crate) fn apply(&self, mut request: Value, run: &Run) -> Option<Value> {
        match self {
            Self::None | Self::Repeated | Self::After(_) => {}
            Self::Selector(field, value) => {
                request
                    .as_object_mut()?
                    .insert(field.clone(), value.clone());
            }
            Self::Added(pointer, value) => {
                let (parent, name) = pointer.rsplit_once('/')?;
                request
                    .pointer_mut(parent)?
                    .as_object_mut()?
                    .insert(name.into(), value.clone());
            }
            // Remove the field, since proto2 treats an empty value as present. An element of a list
            // is emptied instead, so that the list does not become empty.
            Self::Changed(pointer, Change::Empty) if !pointer.ends_with("/0") => {
                let (parent, name) = pointer.rsplit_once('/')?;
                request.pointer_mut(parent)?.as_object_mut()?.remove(name)?;
            }
            Self::Changed(pointer, change) => {
                let value = request.pointer_mut(pointer)?;
                *value = change.of(value, run).filter(|changed| changed != value)?;
            }
        }
        Some(request)
    }
}

impl Change {
    pub(crate) fn of(self, value: &Value, run: &Run) -> Option<Value> {
        let text = value.as_str().map_or_else(|| value.to_string(), Into::into);
        let is_number = value.is_number() || text.parse::<i64>().is_ok();
        let changed = match self {
            Self::Unknown { is_fresh } => {
                let seed = if is_fresh {
                    &run.other
                } else {
                    &run.common_other
                };
                if is_number {
                    [HIGH, &seed.number].concat()
                } else {
                    unknown(&text, &run.own.word, &seed.word, &seed.number)
                }
            }
            Self::Invalid if is_number => match text.parse::<f64>().ok()? > 0.0 {
                true => format!("-{text}"),
                false => return None,
            },
            Self::Invalid => [INVALID, &text].concat(),
            Self::Empty if is_number => "0".into(),
            Self::Empty => String::new(),
            Self::Capitals => text.replace(&run.own.word, &run.own.word.to_uppercase()),
        };
        (changed != text).then_some(Value::String(changed))
    }
}

/// Returns whether `value` is a number, also if it is written as a string or with a placeholder.
fn is_amount(value: &Value) -> bool {
    as_text(value).is_some_and(|text| text.replace(NUMBER, "1").parse::<f64>().is_ok())
}

/// Returns a key of the same format as `text`, so that the server finds it absent rather than
/// invalid. `own` is the value of `{{run}}` that `text` may contain. `word` and `number` are unused
/// values, from which the new key is made.
fn unknown(text: &str, own: &str, word: &str, number: &str) -> String {
    if text.contains(own) {
        return text.replace(own, word);
    }
    let tail = text.len()
        - text
            .trim_end_matches(|it: char| it.is_ascii_hexdigit())
            .len();
    if tail >= word.len() {
        // A UUID or a digest keeps its length.
        return [&text[..text.len() - number.len()], number].concat();
    }
    let digits = text.len() - text.trim_end_matches(|it: char| it.is_ascii_digit()).len();
    match digits {
        0 => [text, word].concat(),
        _ => [&text[..text.len() - digits], HIGH, number].concat(),
    }
}

/// Returns the strings and numbers in `value`, each with its JSON pointer. Visits only the first
/// element of each list.
pub(crate) fn leaves(value: &Value) -> Vec<(String, &Value)> {
    let below = |step: &str, inner| {
        let step = step.replace('~', "~0").replace('/', "~1");
        let inner = leaves(inner).into_iter();
        inner.map(move |(pointer, leaf)| (format!("/{step}{pointer}"), leaf))
    };
    match value {
        Value::String(_) | Value::Number(_) => vec![(String::new(), value)],
        Value::Array(all) => all.iter().take(1).flat_map(|it| below("0", it)).collect(),
        Value::Object(fields) => fields
            .iter()
            .filter(|(name, _)| *name != UNKNOWN_FIELDS)
            .flat_map(|(name, field)| below(name, field))
            .collect(),
        _ => Vec::new(),
    }
}

fn field_name(pointer: &str) -> &str {
    let mut steps = pointer.rsplit('/');
    steps.find(|step| *step != "0").unwrap_or("value")
}

/// Splits a name in snake case or camel case into lower-case words.
fn words(name: &str) -> impl Iterator<Item = String> {
    let mut spaced = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() || !letter.is_alphabetic() {
            spaced.push(' ');
        }
        spaced.extend(letter.to_lowercase().filter(|it| it.is_alphabetic()));
    }
    Vec::from_iter(spaced.split_whitespace().map(String::from)).into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_key_keeps_its_form() {
        let unknown = |text| unknown(text, "own", "anotherword1", "12345678");
        assert_eq!(unknown("tasks/own-a"), "tasks/anotherword1-a");
        assert_eq!(unknown("tasks/7"), "tasks/2012345678");
        assert_eq!(unknown("bob"), "bobanotherword1");
        assert_eq!(
            unknown("123e4567-e89b-12d3-a456-426614174abc"),
            "123e4567-e89b-12d3-a456-426612345678"
        );
    }
}
