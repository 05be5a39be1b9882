//! Decides which drafted samples get a `todo` note, and words the notes. `ferry verify` skips such
//! a sample until the user has completed it and removed the note.

use std::{collections::BTreeSet, fmt};

use prost_reflect::{EnumDescriptor, Kind, MessageDescriptor};
use serde_json::Value;

use super::{Line, Stage};

/// The maximum number of an enum's values that a note lists.
const MAX_CHOICES: usize = 8;

/// A reason why a drafted sample must not be sent as it is.
pub(super) enum Todo {
    NoCreate,
    NoKey,
    /// `init` has these doubts about the write's rule.
    Doubted(String),
    /// The user must choose a value of this enum for the named field.
    Choice(String, EnumDescriptor),
    UsesUnfinished,
    Unneeded,
    Unpaired,
}

impl fmt::Display for Todo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCreate => f.write_str(
                "no method seems to create what this one needs. Add a sample that does, name its \
                 record here",
            ),
            Self::NoKey => f.write_str(
                "this may overwrite a record, since no field seems to be its key. Put {{run}} or \
                 {{number}} into the key",
            ),
            Self::Doubted(doubts) => write!(
                f,
                "init doubts this write: {doubts}. Check that your clients call it and that this \
                 request does no harm"
            ),
            Self::Choice(field, choices) => {
                let first = choices.values().take(MAX_CHOICES);
                let names = Vec::from_iter(first.map(|choice| choice.name().to_owned())).join(", ");
                write!(
                    f,
                    "init cannot know what the values of {field} mean, such as {names}. Choose one \
                     that is harmless in many test records"
                )
            }
            Self::UsesUnfinished => f.write_str("this uses a sample that has a todo. Fill that in"),
            Self::Unneeded => f.write_str(
                "no finished sample of a batched method needs this write. If you finish one that \
                 uses it, check that it does no harm",
            ),
            Self::Unpaired => f.write_str(
                "no batched method needs this. If the rule that init printed is right, paste it \
                 into the policy",
            ),
        }
    }
}

/// Returns the text of a line's `todo` note.
pub(super) fn note(todos: &[Todo]) -> String {
    let all = Vec::from_iter(todos.iter().map(Todo::to_string));
    all.join(". Also, ") + ", and remove this note"
}

/// Returns a [`Todo::Choice`] for each enum field that is set in `value`, whose type is `message`.
pub(super) fn choices(message: &MessageDescriptor, value: &Value) -> Vec<Todo> {
    let mut found = Vec::new();
    for field in message.fields() {
        match (field.kind(), value.get(field.name())) {
            (Kind::Enum(values), Some(_)) => found.push(Todo::Choice(field.name().into(), values)),
            (Kind::Message(inner), Some(set)) => {
                found.extend(choices(&inner, set.get(0).unwrap_or(set)))
            }
            _ => {}
        }
    }
    found
}

/// Adds the notes that follow from other lines. Each of `lines` must come after the lines whose
/// records it uses.
pub(super) fn settle(lines: &mut [Line]) {
    spread(lines);
    mark_unneeded(lines);
    spread(lines);
}

/// Marks each line that needs the record of a skipped line.
fn spread(lines: &mut [Line]) {
    let mut skipped = BTreeSet::<String>::new();
    for line in lines {
        if line.todos.is_empty() && skipped.iter().any(|label| line.fails_without(label)) {
            line.todos.push(Todo::UsesUnfinished);
        }
        if !line.todos.is_empty() {
            skipped.extend(line.name.clone());
        }
    }
}

/// Marks each write that is not needed itself, and whose record no needed line uses.
fn mark_unneeded(lines: &mut [Line]) {
    let mut used = BTreeSet::new();
    for line in lines.iter_mut().rev().filter(|line| line.todos.is_empty()) {
        if line.is_needed || line.name.as_ref().is_some_and(|name| used.contains(name)) {
            used.extend(line.filled.uses.iter().cloned());
        } else if line.stage != Stage::Read {
            line.todos.push(Todo::Unneeded);
        }
    }
}

impl Line {
    /// Returns whether the line needs the record with this `label`. A search does not, since it
    /// succeeds even if it finds nothing.
    fn fails_without(&self, label: &str) -> bool {
        let is_search = self.stage == Stage::Read && !self.filled.names_record;
        let reference = ["{{", label, "."].concat();
        self.filled.request.to_string().contains(&reference)
            || !is_search && self.filled.uses.contains(label)
    }
}
