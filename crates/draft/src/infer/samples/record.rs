//! Tracks a record that a drafted sample creates, so that later samples can refer to it by its key
//! and scope.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::Value;

use crate::infer::{
    effect::noun,
    fields::{name, two_levels},
};
use crate::vocabulary::Name;

/// The number of message levels of a reply to search for a key.
const REPLY_DEPTH: usize = 3;

pub(super) struct Record {
    /// The name of the sample that creates the record.
    pub(super) label: String,
    pub(super) creator: MethodDescriptor,
    /// The keys and scopes that the creating sample sets.
    pub(super) values: Vec<Written>,
    /// Whether a sample deletes the record.
    pub(super) is_deleted: bool,
}

/// The value of a key or a scope in a sample.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) field: FieldDescriptor,
    pub(super) value: Value,
    /// Whether the value is unique to this record, as a key is and a scope is not.
    pub(super) is_own: bool,
}

impl Record {
    /// Returns the value that `field` needs in order to name this record or its scope.
    ///
    /// If the create's reply has the key, the value is a placeholder such as `{{a.id}}`, since the
    /// server may choose another key than it was given.
    pub(super) fn value_for(&self, field: &FieldDescriptor) -> Option<Written> {
        let written = self.written(field);
        if let Some(scope) = written.filter(|it| !it.is_own) {
            return Some(scope.clone());
        }
        let replied = scalars(&self.creator.output(), REPLY_DEPTH);
        let replied = replied
            .iter()
            .filter(|(_, other)| self.is_same(field, other))
            .min_by_key(|(_, other)| name(other).is_call_id());
        let reference = replied.map(|(path, _)| Written {
            field: field.clone(),
            value: Value::from(["{{", &self.label, ".", path, "}}"].concat()),
            is_own: true,
        });
        reference.or_else(|| written.cloned())
    }

    /// Returns the value that the creating sample has in the counterpart of `field`.
    pub(super) fn written(&self, field: &FieldDescriptor) -> Option<&Written> {
        let mut values = self.values.iter();
        values.find(|written| self.is_same(field, &written.field))
    }

    /// Returns whether the create's request has a counterpart of `field`.
    pub(super) fn takes(&self, field: &FieldDescriptor) -> bool {
        let fields = two_levels(&Kind::Message(self.creator.input()));
        fields.iter().any(|own| self.is_same(field, own))
    }

    fn is_same(&self, one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
        is_same_field(&noun(&self.creator), one, other)
    }
}

/// Returns whether two fields hold the same attribute of a `kind` of record. For example, the
/// `task_ids` of a request correspond to the `id` of a task.
pub(super) fn is_same_field(kind: &Name, one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
    let spellings = |field: &FieldDescriptor| {
        let own = name(field);
        let owner = Name::of(field.parent_message().name());
        [own.of_owner(kind), own.of_owner(&owner), own]
    };
    let is_spelling_of =
        |field, plain| spellings(field).iter().any(|own| own.is_like(&name(plain)));
    one.kind() == other.kind() && (is_spelling_of(one, other) || is_spelling_of(other, one))
}

/// Returns the scalar fields within `message` with their paths, the shallowest first. A path
/// through a list uses its first element. Skips maps and fields such as `header` or `previous`.
fn scalars(message: &MessageDescriptor, depth: usize) -> Vec<(String, FieldDescriptor)> {
    let mut found = Vec::new();
    for field in message.fields() {
        if field.is_map() || name(&field).is_aside() {
            continue;
        }
        let step = match field.is_list() {
            true => format!("{}[0]", field.name()),
            false => field.name().to_owned(),
        };
        match field.kind() {
            Kind::Message(inner) if depth > 1 => {
                let inner = scalars(&inner, depth - 1).into_iter();
                found.extend(inner.map(|(path, field)| (format!("{step}.{path}"), field)));
            }
            Kind::Message(_) => {}
            _ => found.push((step, field)),
        }
    }
    found.sort_by_key(|(path, _)| path.matches('.').count());
    found
}
