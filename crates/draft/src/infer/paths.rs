//! Builds and searches the paths of fields inside a message, for the other modules of `infer`.

use ferry_policy::FieldPath;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::fields::{can_hold_entries, singles};
use crate::vocabulary::Name;

/// The operations on a [`FieldPath`] that has at least one step.
pub(super) trait Steps {
    fn of(field: &FieldDescriptor) -> Self;
    /// Returns the path of `field`, which belongs to the message that this path leads to.
    fn child(&self, field: &FieldDescriptor) -> Self;
    /// Returns the field that the path leads to.
    fn leaf(&self) -> &FieldDescriptor;
    fn is_nested(&self) -> bool;
    /// Returns the words of all steps.
    fn words(&self) -> Name;
}

impl Steps for FieldPath {
    fn of(field: &FieldDescriptor) -> Self {
        Self {
            steps: vec![field.clone()],
        }
    }

    fn child(&self, field: &FieldDescriptor) -> Self {
        let mut child = self.clone();
        child.steps.push(field.clone());
        child
    }

    fn leaf(&self) -> &FieldDescriptor {
        self.steps.last().expect("a drafted path has a step")
    }

    fn is_nested(&self) -> bool {
        self.steps.len() > 1
    }

    fn words(&self) -> Name {
        Name::of(&self.to_string())
    }
}

/// Returns two levels of paths: `fields`, and the singular fields inside them.
pub(super) fn two_levels_of(fields: &[FieldDescriptor]) -> [Vec<FieldPath>; 2] {
    let own = Vec::from_iter(fields.iter().map(FieldPath::of));
    let mut inner = Vec::new();
    for outer in &own {
        inner.extend(
            singles(&outer.leaf().kind())
                .iter()
                .map(|it| outer.child(it)),
        );
    }
    [own, inner]
}

/// Returns the fields of the singular messages nested in `kind`, up to `depth` messages deep. The
/// fields of `kind` itself are not included.
pub(super) fn inner_fields(kind: &Kind, depth: usize) -> Vec<FieldPath> {
    let mut found = Vec::new();
    if depth == 0 {
        return found;
    }
    for outer in singles(kind) {
        let within = outer.kind();
        let own = within.as_message().into_iter().flat_map(|it| it.fields());
        let own = own.map(|field| FieldPath::of(&field));
        for mut path in own.chain(inner_fields(&within, depth - 1)) {
            path.steps.insert(0, outer.clone());
            found.push(path);
        }
    }
    found
}

/// Returns the list that is the only field of a wrapper message nested in `message`. Returns `None`
/// unless there is exactly one such list.
pub(super) fn wrapped_list(message: MessageDescriptor) -> Option<FieldPath> {
    let mut lists = inner_fields(&Kind::Message(message), 2);
    lists.retain(|list| {
        let wrapper = list.leaf().parent_message();
        can_hold_entries(list.leaf())
            && wrapper.fields().len() == 1
            && wrapper.package_name() != "google.protobuf"
            && !list.words().is_qualifier()
    });
    lists.pop().filter(|_| lists.is_empty())
}
