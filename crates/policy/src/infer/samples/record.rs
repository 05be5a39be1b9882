//! A record that a drafted sample creates, and how later samples name it.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::Value;

use crate::{
    infer::{
        effect::noun,
        fields::{name, two_levels},
    },
    vocabulary::Name,
};

/// How deep a reply is searched for a key.
const REPLY_DEPTH: usize = 3;

pub(super) struct Record {
    /// The name of the sample that creates it.
    pub(super) label: String,
    pub(super) creator: MethodDescriptor,
    /// The keys and scopes in that sample.
    pub(super) values: Vec<Written>,
    /// Whether a sample deletes it.
    pub(super) is_deleted: bool,
}

/// A key or a scope in a sample.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) field: FieldDescriptor,
    pub(super) value: Value,
    /// Whether no other record has this value.
    pub(super) is_own: bool,
}

impl Record {
    /// The value by which `field` names this record, or its scope.
    ///
    /// A key comes from the reply where that has it, since the server may choose another than it was given.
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

    /// What its sample has in the counterpart of `field`.
    pub(super) fn written(&self, field: &FieldDescriptor) -> Option<&Written> {
        let mut values = self.values.iter();
        values.find(|written| self.is_same(field, &written.field))
    }

    /// Whether its sample could have set the counterpart of `field`.
    pub(super) fn takes(&self, field: &FieldDescriptor) -> bool {
        let fields = two_levels(&Kind::Message(self.creator.input()));
        fields.iter().any(|own| self.is_same(field, own))
    }

    fn is_same(&self, one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
        is_same_field(&noun(&self.creator), one, other)
    }
}

/// Whether both hold the same value of a `kind` of record: the `task_ids` of a request hold the `id` of a task.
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

/// The scalar fields within `message` by their paths, the nearest first. A list stands for its first element.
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
