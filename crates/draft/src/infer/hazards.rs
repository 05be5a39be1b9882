//! Finds names and message shapes which suggest that the items of a list are not independent calls.
//! Such a hazard adds a doubt to a draft, or withholds the rule. `roles.rs` cannot find hazards,
//! since it only looks for fields that have no role.

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    effect::Effect,
    entries::Entries,
    fields::{maps_to, name, two_levels},
};
use crate::vocabulary::Name;

/// Returns whether leaving `option` unset may make a batch stop at its first bad entry, as with
/// `continue_on_error`. An enum's unspecified value may stand for any of its other values.
fn relates_by_default(option: &FieldDescriptor) -> bool {
    let Kind::Enum(choices) = option.kind() else {
        return option.kind() == Kind::Bool && name(option).separates_entries();
    };
    let default = Name::of(choices.default_value().name());
    default.relates_entries()
        || default.has(&["unspecified"])
            && choices
                .values()
                .any(|choice| Name::of(choice.name()).relates_entries())
}

/// Returns the reason to suspect that `batch` replaces a whole stored list, if there is one. Even a
/// trial of such a method can remove records.
pub(super) fn replaces_list(batch: &MethodDescriptor) -> Option<String> {
    let own = Name::of(batch.name());
    if Effect::of(batch) == Effect::Read {
        return None;
    }
    let clue = if own.may_replace_list() {
        "name"
    } else if maps_to(batch, "put") && !own.is_explicit_batch() {
        "HTTP PUT"
    } else {
        return None;
    };
    Some(format!(
        "by its {clue}, {} may replace the whole list",
        batch.name()
    ))
}

/// Returns the reasons for a person to review the rule that merges calls of `single` into these
/// `entries` of `batch`.
pub(super) fn hazards(
    single: &MethodDescriptor,
    batch: &MethodDescriptor,
    entries: &Entries,
) -> Vec<String> {
    let list = &entries.list;
    let (mut found, own, element) = (Vec::new(), Name::of(batch.name()), list.kind());
    let items = list.name();
    let is_record = Name::of(single.name()).has_transaction_noun() && own.verb().is_some();
    let is_own_request = element.as_message() == Some(&single.input());
    let mut oneofs = element.as_message().into_iter().flat_map(|it| it.oneofs());
    if !is_own_request
        && oneofs.any(|it| {
            it.fields().len() > 1 && it.fields().all(|it| it.kind().as_message().is_some())
        })
    {
        found.push(format!(
            "{items} lists alternatives, and may be one compound request"
        ));
    }
    // In `CreateTransactions`, "transaction" names the records and says nothing about atomicity.
    if own.is_transaction() && !is_record {
        found.push(format!(
            "by its name, {} may be a transaction",
            batch.name()
        ));
    }
    let by_name = own.replaces().then_some("name");
    if let Some(clue) = by_name.or(maps_to(batch, "put").then_some("HTTP PUT")) {
        found.push(format!(
            "by its {clue}, {} may replace all {items}",
            batch.name()
        ));
    }
    let options = two_levels(&Kind::Message(batch.input()));
    if single != batch
        && let Some(option) = options.into_iter().find(relates_by_default)
    {
        found.push(format!(
            "unless {} is set, one bad entry may stop the others",
            option.name()
        ));
    }
    if single == batch && own.starts_job() {
        found.push(format!(
            "by its name, {} may start one job for all {items}",
            batch.name()
        ));
    }
    if own.has_several_steps() {
        found.push(format!(
            "by its name, {} does more than one thing",
            batch.name()
        ));
    }
    let is_own_destination = |field: &&FieldDescriptor| {
        name(field).is_destination()
            && !own.is_destination()
            && batch.input().get_field_by_name(field.name()).is_none()
    };
    if let Some(field) = two_levels(&element).iter().find(is_own_destination) {
        found.push(format!(
            "each entry names its {}, and a request may allow only one",
            field.name()
        ));
    }
    found
}
