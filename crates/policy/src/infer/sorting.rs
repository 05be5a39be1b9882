//! The key of a write: batches are sorted by it, so that they cannot deadlock on row locks, and equal
//! deletes are kept apart by it.

use ferry_layers::wire::rules::{Matching, Rules};
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    composite::read_key,
    draft::{Draft, InShort},
    entries::Entries,
    fields::{is_call_id, name, singles},
};
use crate::vocabulary::{Name, Verb, find_row_key};

/// `draft` with the keys that need an entry's key, if it is a write. `rules` are what the loader made of it.
pub(super) fn keyed(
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
    if rules.read || own.only_gets() {
        return None;
    }
    let deletes = own.verb() == Some(Verb::Delete) || rules.takes_both_forms && own.destroys();
    // The order in which tasks or messages are deleted does not matter.
    if !deletes && names.any(Name::is_sequence) {
        return None;
    }
    let mut draft = draft.clone();
    let is_matched = matches!(rules.matching, Matching::Key(_)) && rules.generated_id.is_none();
    if !is_matched {
        let key = row_key(&entries.fields, &own).or_else(|| inner_key(&entries.fields, &own));
        let mut key = key.or_else(|| first_value(entries).filter(|_| deletes))?;
        // Another record's id may follow the key, as a value that writes change.
        let is_scope = |field: &str| Name::of(field).is_scope_of_key();
        let first = key.iter().find(|field| !is_scope(field));
        if let Some(read_by) = first.and_then(|first| read_key(single, first)) {
            key.retain(|field| is_scope(field) || read_by.contains(field));
        }
        draft = draft.key("entry_key", format!("[{}]", key.join(", ")));
    }
    // Parts that are matched by key keep equal keys apart already.
    if deletes && !is_matched {
        let why = "Of two deletes of one record, only the first may succeed.";
        draft = draft.comment(why).key("on_duplicate_key", "next_batch");
    }
    let why =
        "Sorted batches do not deadlock on row locks. Remove it if the order of entries matters.";
    let short = InShort::Beside("prevents deadlocks; remove it if the order of entries matters");
    Some(draft.comment_with(why, short).key("sort", "true"))
}

/// The entry itself, or its first string or number after the scope. A key that is too short only keeps more
/// deletes apart.
fn first_value(entries: &Entries) -> Option<Vec<String>> {
    if entries.kind.as_message().is_none() {
        return Some(vec![".".to_owned()]);
    }
    let is_value = |field: &&FieldDescriptor| {
        !matches!(field.kind(), Kind::Message(_) | Kind::Bool | Kind::Enum(_)) && !is_call_id(field)
    };
    let values: Vec<_> = entries.fields.iter().filter(is_value).collect();
    let scopes = values
        .iter()
        .take_while(|it| name(it).is_scope_of_key())
        .count();
    let key: Vec<_> = values
        .iter()
        .take(scopes + 1)
        .map(|it| it.name().to_owned())
        .collect();
    (!key.is_empty()).then_some(key)
}

/// The names of the `fields` that identify a record. Sorting by a value that a write changes would reorder
/// the writes to one row, so a name or another record's id counts only at the beginning, after the scope.
/// `subject` is the method's name.
fn row_key(fields: &[FieldDescriptor], subject: &Name) -> Option<Vec<String>> {
    let named = |key: &str| {
        let key = Name::of(key);
        fields.iter().find(|field| {
            let of_record = key.of_owner(&Name::of(field.parent_message().name()));
            !is_call_id(field) && (name(field).is_like(&key) || name(field).is_like(&of_record))
        })
    };
    let is_key = |field: &&FieldDescriptor| {
        !is_call_id(field) && (field.name() == "name" || name(field).may_begin_row_key())
    };
    let is_part = |field: &&FieldDescriptor| {
        !is_call_id(field) && name(field).may_extend_row_key() || name(field).is_scope_of_key()
    };
    let scopes = fields
        .iter()
        .take_while(|it| name(it).is_scope_of_key())
        .count();
    let names_subject = |field: &&FieldDescriptor| {
        name(field).ends_in_one_of(&["id"]) && name(field).shares_word_with(subject)
    };
    let own = find_row_key(named);
    // A composite key leads its record, and ends with the record's own id if there is one.
    let key: Vec<_> = if let Some(own) = own.or(fields.get(scopes).filter(names_subject)) {
        let parents = fields.iter().take_while(|it| *it != own && is_part(it));
        std::iter::once(own).chain(parents).collect()
    } else {
        let first = fields.get(scopes).filter(is_key)?;
        let further = fields[scopes + 1..]
            .iter()
            .take_while(|it| is_part(&first) && is_part(it));
        fields[..=scopes].iter().chain(further).collect()
    };
    Some(key.iter().map(|field| field.name().to_owned()).collect())
}

/// The paths of the fields that identify a nested record, which is the first message among `fields`.
fn inner_key(fields: &[FieldDescriptor], subject: &Name) -> Option<Vec<String>> {
    let record = fields
        .iter()
        .find(|field| field.kind().as_message().is_some())?;
    let key = row_key(&singles(&record.kind()), subject)?;
    Name::of(record.parent_message().name())
        .has_end_of(&name(record))
        .then(|| {
            key.iter()
                .map(|key| format!("{}.{key}", record.name()))
                .collect()
        })
}
