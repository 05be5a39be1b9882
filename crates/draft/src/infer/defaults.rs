//! Finds the fields of a single request that have a different default in the batch request. A call
//! that leaves such a field unset may get another answer in a batch, so `entries.rs` adds a doubt.

use ferry_policy::own_default;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::fields::{is_single, two_levels};
use crate::vocabulary::Name;

/// Returns the fields of `request` whose counterpart has a different default. The counterpart may
/// be in the `batch` request or in the `element` of its list.
pub(super) fn differing(
    request: &MessageDescriptor,
    batch: &MessageDescriptor,
    element: &Kind,
) -> Vec<FieldDescriptor> {
    let mut own = two_levels(&Kind::Message(request.clone()));
    let mut others = [
        two_levels(&Kind::Message(batch.clone())),
        two_levels(element),
    ]
    .concat();
    own.retain(|field| is_single(field) && !field.is_required());
    others.retain(is_single);
    let has_namesake = |field: &FieldDescriptor, among: &[FieldDescriptor]| {
        among.iter().any(|other| other.name() == field.name())
    };
    let differs = |field: &&FieldDescriptor| {
        others.iter().any(|other| {
            // The counterpart may have another name, such as `with_bodies` for `with_body`.
            let may_be_renamed = field.kind() == other.kind()
                && !has_namesake(field, &others)
                && !has_namesake(other, &own);
            (field.name() == other.name() || may_be_renamed) && has_other_default(field, other)
        })
    };
    own.iter().filter(differs).cloned().collect()
}

fn has_other_default(one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
    let default_name = |field: &FieldDescriptor| {
        let value = field
            .kind()
            .as_enum()?
            .get_value(field.default_value().as_enum_number()?)?;
        Some(Name::of(value.name()))
    };
    match (default_name(one), default_name(other)) {
        // If the two fields have different enum types, compare the names of their defaults.
        (Some(own), Some(other_name)) if one.kind() != other.kind() => !own.has_end_of(&other_name),
        _ => {
            (own_default(one).is_some() || own_default(other).is_some())
                && one.default_value() != other.default_value()
        }
    }
}
