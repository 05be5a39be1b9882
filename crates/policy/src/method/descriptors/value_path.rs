//! Turns fields of the descriptors into the paths by which `wire` finds their values.

use ferry_layers::wire::rules::{Path, Step, ValueType};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use super::{fields, scalar_kind};
use crate::yaml::{At, Found};

/// How deep the messages of a key may nest. It also ends types that contain themselves.
const KEY_DEPTH: usize = 4;
/// The most fields that a key may have at all depths together.
const KEY_FIELDS: usize = 64;

/// A value that lies in an element of a list, or is the element.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Place {
    /// The fields that lead to it.
    pub(crate) steps: Vec<FieldDescriptor>,
    pub(crate) kind: Kind,
}

impl Place {
    /// A value of this `kind` that is the element itself.
    pub(crate) const fn root(kind: Kind) -> Self {
        let steps = Vec::new();
        Self { steps, kind }
    }

    pub(crate) fn message(&self) -> Option<&MessageDescriptor> {
        self.kind.as_message()
    }

    /// Its field `field`.
    pub(crate) fn child(&self, field: &FieldDescriptor) -> Self {
        Self {
            steps: [&self.steps[..], std::slice::from_ref(field)].concat(),
            kind: field.kind(),
        }
    }

    /// Its fields that hold a single value.
    pub(crate) fn children(&self) -> Vec<Self> {
        let fields = self.message().into_iter().flat_map(|own| own.fields());
        fields.filter(single).map(|f| self.child(&f)).collect()
    }

    /// The other single values of the message that holds it.
    pub(crate) fn siblings(&self) -> Vec<Self> {
        let Some((field, around)) = self.steps.split_last() else {
            return Vec::new();
        };
        let holder = Self {
            steps: around.to_vec(),
            kind: Kind::Message(field.parent_message().clone()),
        };
        let mut siblings = holder.children();
        siblings.retain(|other| other != self);
        siblings
    }

    /// Whether it is `outer`, or lies inside it.
    pub(crate) fn is_within(&self, outer: &Self) -> bool {
        self.steps.starts_with(&outer.steps)
    }

    /// The name of its field; empty for the element itself.
    pub(crate) fn name(&self) -> &str {
        self.steps.last().map_or("", FieldDescriptor::name)
    }

    /// The single value that the dotted `name` leads to from here; a dot is this one itself.
    pub(crate) fn resolve(&self, name: &At<String>, at: &str, found: &mut Found) -> Option<Self> {
        if name.value == "." {
            return Some(self.clone());
        }
        let Some(message) = self.message() else {
            return name.fault(at, "the value has no fields; write a dot for itself", found);
        };
        let steps = fields::path(message, name, at, found)?;
        if let Some(list) = steps.iter().find(|step| !single(step)) {
            let what = format!("{} must be a single value, not a list", list.full_name());
            return name.fault(at, what, found);
        }
        Some(steps.iter().fold(self.clone(), |to, step| to.child(step)))
    }

    /// Its path. If it is a message, the path does not say what it consists of.
    pub(crate) fn path(&self) -> Path {
        let step = |field: &FieldDescriptor| {
            let members = field.containing_oneof().into_iter();
            let members = members.flat_map(|oneof| oneof.fields().collect::<Vec<_>>());
            let rivals = members.filter(|other| other != field);
            Step {
                number: field.number(),
                rivals: rivals.map(|other| other.number()).collect(),
            }
        };
        let names: Vec<_> = self.steps.iter().map(FieldDescriptor::name).collect();
        Path {
            steps: self.steps.iter().map(step).collect(),
            value: match &self.kind {
                Kind::Message(_) => ValueType::Message(Vec::new()),
                Kind::String => ValueType::Text,
                Kind::Bytes => ValueType::Bytes,
                number => ValueType::Number(scalar_kind(number)),
            },
            name: names.join("."),
        }
    }

    /// Its path as a key; `None` if it is a message with lists, or too large.
    pub(crate) fn key(&self) -> Option<Path> {
        self.key_within(KEY_DEPTH, &mut { KEY_FIELDS })
    }

    fn key_within(&self, depth: usize, fields_left: &mut usize) -> Option<Path> {
        let mut path = self.path();
        *fields_left = fields_left.checked_sub(1)?;
        if let Some(message) = self.message() {
            let (root, depth) = (Self::root(self.kind.clone()), depth.checked_sub(1)?);
            let fields = message.fields().map(|field| {
                single(&field).then(|| root.child(&field).key_within(depth, fields_left))?
            });
            path.value = ValueType::Message(fields.collect::<Option<_>>()?);
        }
        Some(path)
    }

    /// How it is encoded, if it is a number.
    pub(crate) fn number_wire(&self) -> Option<ferry_layers::wire::WireType> {
        let value = self.path().value;
        matches!(value, ValueType::Number(_)).then(|| value.wire())
    }

    /// Whether both are values of one type.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        type_name(&self.kind) == type_name(&other.kind)
    }

    /// Whether it is an integer that is encoded as a plain varint.
    pub(crate) fn is_integer(&self) -> bool {
        is_integer(&self.kind)
    }
}

pub(crate) fn is_integer(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64
    )
}

/// A type as the .proto file writes it.
pub(crate) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(kind) => kind.full_name().to_owned(),
        other => format!("{other:?}").to_lowercase(),
    }
}

/// Whether `field` holds one value, and is no group.
pub(crate) fn single(field: &FieldDescriptor) -> bool {
    field.cardinality() != Cardinality::Repeated && !field.is_group()
}
