//! Shapes which suggest that the items of a list are not independent calls.

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    entries::Entries,
    fields::{has_no_side_effects, maps_to, name, two_levels},
    names::Name,
};

const TRANSACTION: [&str; 8] = [
    "txn",
    "transact",
    "transaction",
    "transactional",
    "atomic",
    "atomically",
    "commit",
    "nothing",
];
const REPLACES: [&str; 3] = ["replace", "sync", "prune"];
/// Words of options by which one entry's result depends on the others.
const RELATES: [&str; 13] = [
    "first",
    "stop",
    "abort",
    "halt",
    "continue",
    "fast",
    "circuit",
    "semantic",
    "ordered",
    "sequential",
    "rollback",
    "distinct",
    "dedupe",
];
const ORDERS: [&str; 2] = ["etag", "ordering"];
/// Brokers often allow only one of these in a request.
const DESTINATIONS: [&str; 2] = ["topic", "queue"];

fn relates_entries(option: &FieldDescriptor) -> bool {
    let kind = option.kind();
    let mut choices = kind.as_enum().into_iter().flat_map(|it| it.values());
    let is_untyped = option.is_map() || kind.as_message().is_some_and(|it| it.name() == "Struct");
    name(option).has(&RELATES) && !name(option).has(&["name", "time"])
        || is_untyped && name(option).has(&["option"])
        || choices.any(|it| Name::of(it.name()).has(&[&RELATES[..], &TRANSACTION].concat()))
}

/// Why a person should look before calls of `single` are joined in these `entries` of `batch`.
pub(super) fn hazards(
    single: &MethodDescriptor,
    batch: &MethodDescriptor,
    entries: &Entries,
) -> Vec<String> {
    let list = &entries.list;
    let (mut found, own, element) = (Vec::new(), Name::of(batch.name()), list.kind());
    let (mut options, items) = (two_levels(&Kind::Message(batch.input())), list.name());
    // A call that sets one of these is not merged.
    options.retain(|option| entries.conditions.iter().all(|it| it.0 != option.name()));
    let clue = |words: &[&str]| match own.has(words) {
        true => Some("name"),
        // The subject of CreateTransactions is no clue.
        false => options
            .iter()
            .find(|it| *it != list && name(it).has(words))
            .map(FieldDescriptor::name),
    };
    let is_record = Name::of(single.name()).has(&["transaction", "commit"]) && own.verb().is_some();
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
    if let Some(clue) = clue(&TRANSACTION).filter(|it| !is_record || *it != "name") {
        found.push(format!(
            "by its {clue}, {} may be a transaction",
            batch.name()
        ));
    }
    if let Some(clue) = clue(&REPLACES).or(maps_to(batch, "put").then_some("HTTP PUT")) {
        found.push(format!(
            "by its {clue}, {} may replace all {items}",
            batch.name()
        ));
    }
    if let Some(option) = options.iter().find(|it| *it != list && relates_entries(it)) {
        found.push(format!(
            "{} may relate the entries to each other",
            option.name()
        ));
    }
    if single == batch && own.has(&["start"]) && own.has(&["operation", "job"]) {
        found.push(format!(
            "by its name, {} may start one job for all {items}",
            batch.name()
        ));
    }
    if own.has(&["and", "then"]) {
        found.push(format!(
            "by its name, {} does more than one thing",
            batch.name()
        ));
    }
    let is_own_destination = |field: &&FieldDescriptor| {
        name(field).has(&DESTINATIONS)
            && !own.has(&DESTINATIONS)
            && batch.input().get_field_by_name(field.name()).is_none()
    };
    if let Some(field) = two_levels(&element).iter().find(is_own_destination) {
        found.push(format!(
            "each entry names its {}, and a request may allow only one",
            field.name()
        ));
    }
    let writes = !own.only_gets() && !has_no_side_effects(batch);
    if let Some(field) = two_levels(&element)
        .iter()
        .find(|it| writes && name(it).has(&ORDERS))
    {
        found.push(format!(
            "one entry's {} may fail or order the others",
            field.name()
        ));
    }
    found
}
