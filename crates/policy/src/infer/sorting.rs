//! Whether the batches of a write are sorted, so that they cannot deadlock on row locks.

use ferry_layers::wire::rules::{Matching, Rules};
use prost_reflect::{FieldDescriptor, MethodDescriptor};

use super::{
    draft::Draft,
    entries::Entries,
    fields::{is_call_id, name, singles},
    names::Name,
};

/// Words for entries whose order may matter, and for the methods that take them.
pub(super) const SEQUENCES: &[&str] = &[
    "message",
    "msg",
    "event",
    "log",
    "span",
    "metric",
    "sample",
    "command",
    "operation",
    "mutation",
    "transaction",
    "task",
    "job",
    "journal",
    "stream",
    "topic",
    "queue",
    "append",
    "publish",
    "produce",
    "send",
    "push",
    "enqueue",
    "emit",
    "export",
    "ingest",
    "track",
    "report",
    "logging",
    "ledger",
    "transfer",
    "audit",
    "history",
];

/// Words for what many records lie in.
const SCOPES: [&str; 6] = [
    "tenant",
    "parent",
    "project",
    "namespace",
    "org",
    "organization",
];

/// `draft` with `sort`, if it is a write with a key. `rules` are what the loader made of it.
pub(super) fn sorted(
    draft: &Draft,
    rules: &Rules,
    single: &MethodDescriptor,
    entries: &Entries,
) -> Option<Draft> {
    let element = entries
        .kind
        .as_message()
        .map(|message| Name::of(message.name()));
    let own = Name::of(single.name());
    let service = Name::of(single.parent_service().name());
    let mut names = entries.names.iter().chain(&element).chain([&own, &service]);
    if rules.read || own.only_gets() || names.any(|name| name.has(SEQUENCES)) {
        return None;
    }
    let mut draft = draft.clone();
    if !matches!(rules.matching, Matching::Key(_)) || rules.generated_id.is_some() {
        draft = draft.key(
            "entry_key",
            format!(
                "[{}]",
                row_key(&entries.fields)
                    .or_else(|| inner_key(&entries.fields))?
                    .join(", ")
            ),
        );
    }
    let why =
        "Sorted batches do not deadlock on row locks. Remove it if the order of entries matters.";
    Some(draft.comment(why).key("sort", "true"))
}

/// Those of a record's `fields` that identify it. Sorting by a value that a write changes would reorder
/// the writes to one row, so a name or another record's id counts only as the first field after the scope.
fn row_key(fields: &[FieldDescriptor]) -> Option<Vec<String>> {
    let named = |key: &str| {
        let key = Name::of(key);
        fields.iter().find(|field| {
            let of_record = key.of_owner(&Name::of(field.parent_message().name()));
            !is_call_id(field) && (name(field).is_like(&key) || name(field).is_like(&of_record))
        })
    };
    let is_key = |field: &&FieldDescriptor| {
        !is_call_id(field) && (field.name() == "name" || name(field).has(&["id", "key", "sku"]))
    };
    let own = ["id", "key", "digest", "uuid"].into_iter().find_map(named);
    if let Some(own) = own {
        return Some(vec![own.name().to_owned()]);
    }
    let scopes = fields
        .iter()
        .take_while(|field| name(field).has(&SCOPES))
        .count();
    fields.get(scopes).filter(is_key)?;
    Some(
        fields[..=scopes]
            .iter()
            .map(|field| field.name().to_owned())
            .collect(),
    )
}

/// The same for a record that is the first message among `fields`.
fn inner_key(fields: &[FieldDescriptor]) -> Option<Vec<String>> {
    let record = fields
        .iter()
        .find(|field| field.kind().as_message().is_some())?;
    let key = row_key(&singles(&record.kind()))?;
    Name::of(record.parent_message().name())
        .has_end_of(&name(record))
        .then(|| {
            key.iter()
                .map(|key| format!("{}.{key}", record.name()))
                .collect()
        })
}
