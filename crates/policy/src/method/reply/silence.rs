//! Finds the fields by which a reply may say that it lacks some parts only for now.

use ferry_layers::wire::rules::{Rules, ValueType};
use prost_reflect::FieldDescriptor;

use super::envelope::with_descendants;
use crate::{method::descriptors::Place, sections::ReplyFile};

/// Words that say that there is more.
const MORE: [&str; 11] = [
    "next",
    "more",
    "truncated",
    "cursor",
    "partial",
    "unprocessed",
    "remaining",
    "deferred",
    "continuation",
    "incomplete",
    "unreachable",
];
/// Words of fields that confirm an absence, or that every reply has.
const HARMLESS: [&str; 9] = [
    "missing",
    "found",
    "absent",
    "header",
    "time",
    "timestamp",
    "revision",
    "request",
    "total",
];

fn has_word(field: &FieldDescriptor, words: &[&str]) -> bool {
    let mut spaced = String::new();
    for letter in field.name().chars() {
        spaced.extend(
            letter
                .is_uppercase()
                .then_some('_')
                .into_iter()
                .chain(letter.to_lowercase()),
        );
    }
    spaced.split('_').any(|word| words.contains(&word))
}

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
        if is_status || deeper.any(|step| has_word(step, &["rate", "quota"])) {
            continue;
        }
        if has_word(field, &MORE) || has_word(field, &["page"]) && has_word(field, &["token"]) {
            rules.more.push(path);
        } else if rules.read && place == *outer && !has_word(field, &HARMLESS) {
            // The reply to a write may list only failures, and so never be complete.
            rules.unexplained.push(path);
        }
    }
}
