//! Finds the fields by which a reply may say that it lacks some parts only for now.

use ferry_layers::wire::rules::{Rules, ValueType};
use prost_reflect::Kind;

use super::envelope::{is_list, with_descendants};
use crate::{method::descriptors::Place, sections::ReplyFile, vocabulary::loader};

/// Adds to `rules` those in `outer`, a field of the reply or of a message around its parts.
pub(super) fn add_signs(outer: &Place, file: &ReplyFile, rules: &mut Rules) {
    for place in with_descendants(outer) {
        let Some((field, around)) = place.steps.split_last() else {
            continue;
        };
        let mut path = place.path();
        if field.is_packed() {
            path.value = ValueType::Bytes;
        }
        let is_status = file
            .errors
            .iter()
            .any(|error| error.field.value == path.name)
            || rules.status_lists.iter().any(|list| list.name == path.name);
        // Such as `header.rate_limit.remaining`.
        let mut deeper = around.iter().skip(outer.steps.len());
        if is_status || deeper.any(|step| loader::is_about_quota(step.name())) {
            continue;
        }
        if loader::announces_more(field.name()) {
            rules.more.push(path);
        } else if rules.read && place == *outer && !is_harmless(&place) {
            // The reply to a write may list only failures, and so never be complete.
            rules.unexplained.push(path);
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
