//! Finds the fields by which a reply may say that it lacks some parts only for now.

use ferry_layers::wire::rules::ValueType;
use prost_reflect::Kind;

use super::{
    envelope::{is_list, with_descendants},
    table::{Role, Rows},
};
use crate::{method::descriptors::Place, sections::RoleSource, vocabulary::loader};

/// Adds those in `outer`, a field of the reply or of a message around its parts.
pub(super) fn add_signs(outer: &Place, is_read: bool, rows: &mut Rows) {
    for place in with_descendants(outer) {
        let Some((field, around)) = place.steps.split_last() else {
            continue;
        };
        let mut path = place.path();
        if field.is_packed() {
            path.value = ValueType::Bytes;
        }
        let is_status = rows.iter().any(|row| {
            let is_written_error =
                matches!(row.role, Role::BatchError(_)) && row.source.is_written();
            row.place == place && (is_written_error || matches!(row.role, Role::StatusList(_)))
        });
        // Such as `header.rate_limit.remaining`.
        let mut deeper = around.iter().skip(outer.steps.len());
        if is_status || deeper.any(|step| loader::is_about_quota(step.name())) {
            continue;
        }
        if loader::announces_more(field.name()) {
            rows.add(place, Role::More(path), RoleSource::Name);
        } else if is_read && place == *outer && !is_harmless(&place) {
            // The reply to a write may list only failures, and so never be complete.
            rows.add(place, Role::Unexplained(path), RoleSource::Name);
        }
    }
}

fn is_harmless(place: &Place) -> bool {
    let is_integer = place.is_integer()
        || matches!(
            place.kind,
            Kind::Sint32
                | Kind::Sint64
                | Kind::Fixed32
                | Kind::Fixed64
                | Kind::Sfixed32
                | Kind::Sfixed64
        );
    loader::is_harmless(place.name())
        || is_integer && !is_list(place) && loader::is_log_index(place.name())
}
