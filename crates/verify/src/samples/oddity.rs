//! Makes the calls that users forget from a valid one: invalid, absent, or spelled otherwise. Pure.
//!
//! No change makes a write name a record of someone else. Empty and zero values, which may mean
//! "all" or name an old record, never replace the key of a write.

use std::fmt;

use ferry_policy::{Effect, is_key_name, json::UNKNOWN_FIELDS, vocabulary::is_range_word};
use prost_reflect::Kind;
use serde_json::{Value, json};

use super::{
    Sample,
    run::{Run, as_text},
    template::Needs,
};

/// The first so many values of a sample are changed, one at a time.
const MAX_VALUES: usize = 32;
/// The variants of `Change`.
const CHANGES_A_VALUE: usize = 4;
/// The most fields of a read that are set otherwise for a whole batch.
const MAX_SELECTORS: usize = 8;
/// Few rules for names or texts allow this beginning.
const INVALID: &str = "-\u{1} ";
/// With digits of a seed after it, this is near the end of an int32, where no counter has been.
const HIGH: &str = "20";

/// How a call differs from its sample.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Oddity {
    None,
    /// It was sent once before, so its record exists, or is gone.
    Repeated,
    /// The sample on this line has updated or deleted its record.
    After(usize),
    /// The value at this JSON pointer is changed.
    Changed(String, Change),
    /// It has this further value at this JSON pointer.
    Added(String, Value),
    /// A field of the request has this value.
    Selector(String, Value),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// To a key that no record has. It is another in each call if the sample's value is.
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
    /// The ways to change one value of `sample`, whose calls have the `shared` values in common.
    /// The `reads` name its record.
    pub(crate) fn changes_of(sample: &Sample, shared: &Needs, reads: &[&Sample]) -> Vec<Self> {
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
        // A name does not show that a value is no key. A read that finds the record without it does.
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
            // Beside an assigned id, any fresh value may be a natural key.
            let stays_new = has_own_key || has_assigned_key && !is_own(value);
            creates
                && stays_new
                && !reads.is_empty()
                && !is_key(pointer)
                && !is_read_by(pointer, value)
        };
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

    /// The most ways that `changes_of` finds.
    pub(crate) fn max_changes(sample: &Sample) -> usize {
        CHANGES_A_VALUE * leaves(&sample.request).len().min(MAX_VALUES)
    }

    /// Other values for the plain fields of a read, any of which may select further records.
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

    /// Changes a `request` of this `run`. `None` if that makes no difference.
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
            // In proto2, only a field that is left out is missing. An element stays, or its list would be empty.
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

/// Another `text` of the same form, so that it is absent and not invalid.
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

/// The strings and numbers in `value`, by their JSON pointers. Of a list, only the first element counts.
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

/// The lower-case words of a name in either of protobuf's spellings.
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
