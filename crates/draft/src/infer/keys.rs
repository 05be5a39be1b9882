//! Finds, by name, the field in which a part identifies its entry: a key, an index or a generated
//! id. `replies.rs` tries each candidate as `reply.match`.

use ferry_policy::FieldPath;
use prost_reflect::{FieldDescriptor, Kind};
use serde_json::{Value, json};

use super::{
    entries::Entries,
    fields::{is_alternative, is_call_id, name, singles, two_levels},
    paths::{Steps, two_levels_of},
};
use crate::vocabulary::{
    Name, find_sufficient_key,
    loader::{is_index, is_key_name},
};

/// A candidate for `reply.match`.
#[derive(Clone, Debug)]
pub(super) struct Match {
    pub(super) value: Value,
    /// The paths of the entry's fields that form the key. Empty for an index, a generated id, or a
    /// key that is the whole entry.
    pub(super) fields: Vec<String>,
    /// The path of the part's key, if that is the id of another kind of record. Several parts may
    /// then have the same key.
    pub(super) foreign_key: Option<FieldPath>,
}

/// A field of an entry, and the field of a part that repeats it.
pub(super) type Pair<'a> = (&'a FieldPath, &'a FieldPath);

/// Returns two levels of paths from `fields`, without the members of oneofs. Such a member cannot be a
/// key, since a message that sets another member lacks it.
pub(super) fn always_present(fields: &[FieldDescriptor]) -> [Vec<FieldPath>; 2] {
    let outer = Vec::from_iter(fields.iter().filter(|it| !is_alternative(it)).cloned());
    two_levels_of(&outer).map(|mut level| {
        level.retain(|path| !is_alternative(path.leaf()));
        level
    })
}

/// Builds a match of the type `how`, which is `key` or `id`. Each of the `pairs` has a path in the
/// entry and a path in the part.
fn by(how: &str, pairs: &[(&str, &str)]) -> Match {
    Match {
        value: json!({how: Value::from_iter(pairs.iter().copied())}),
        fields: pairs
            .iter()
            .map(|(field, _)| (*field).to_owned())
            .filter(|field| how == "key" && field != ".")
            .collect(),
        foreign_key: None,
    }
}

/// Builds a match by the key that these `pairs` of an entry's and a part's fields form.
pub(super) fn by_key(pairs: &[Pair<'_>]) -> Match {
    let names = Vec::from_iter(
        pairs
            .iter()
            .map(|(entry, part)| (entry.to_string(), part.to_string())),
    );
    by(
        "key",
        &Vec::from_iter(names.iter().map(|(entry, part)| (&**entry, &**part))),
    )
}

fn by_index(field: &str) -> Match {
    Match {
        value: json!({"index": field}),
        fields: Vec::new(),
        foreign_key: None,
    }
}

/// Returns whether an entry's field named `own` and the field `part` are the same key. For example,
/// `user_id` matches the `id` of a `User`.
fn is_same_key(own: &Name, part: &FieldDescriptor) -> bool {
    let (other, owner) = (name(part), Name::of(part.parent_message().name()));
    own.is_like(&other)
        || own.is_like(&other.of_owner(&owner))
        || own.of_owner(&owner).is_like(&other)
}

/// Returns whether `path` leads to the key of a nested record, and so does not correspond to the key
/// `other`. A nested field is such a key if a top-level field in `own` has the same name, or if the
/// message of `other` also has a nested record of that type.
fn is_foreign(path: &FieldPath, own: &[FieldDescriptor], other: &FieldDescriptor) -> bool {
    let one = path.leaf();
    let record = Kind::Message(one.parent_message().clone());
    let is_apart = one.parent_message() != other.parent_message()
        && other
            .parent_message()
            .fields()
            .any(|it| it.kind() == record);
    path.is_nested() && (is_apart || own.iter().any(|it| it.name() == one.name()))
}

/// Returns whether the field `part` names only a kind of record, as an event's name does. Many
/// entries then have the same value, and the service assigns each its own id.
fn names_kind(part: &FieldDescriptor, entries: &Entries) -> bool {
    let record = part.parent_message();
    let owner = Name::of(record.name());
    let is_new_id = |field: &FieldDescriptor| {
        name(field).may_be_assigned_id()
            && entries
                .fields
                .iter()
                .all(|own| !is_same_key(&name(own), field))
    };
    !name(part).identifies_occurrence()
        && entries
            .names
            .iter()
            .chain([&owner])
            .any(Name::is_occurrence)
        && two_levels(&Kind::Message(record.clone()))
            .iter()
            .any(is_new_id)
}

/// Returns whether `field` holds the id of the record's owner, as the `run_id` of an event does.
fn is_owners_id(field: &FieldDescriptor) -> bool {
    let record = field.parent_message();
    let kind = Name::of(record.name());
    let is_own = |it: &FieldDescriptor| is_same_key(&Name::of("id"), it);
    let is_one_of_many = kind.is_occurrence() || record.fields().any(|it| is_own(&it));
    let is_alias = name(field).is_alias();
    name(field).ends_in_one_of(&["id"]) && !is_own(field) && !is_alias && is_one_of_many
}

/// Returns how to match `entries` with a map of parts whose keys are of this `kind`.
pub(super) fn of_map(entries: &Entries, kind: &Kind) -> Option<Match> {
    if entries.kind == *kind {
        return Some(by("key", &[(".", "key")]));
    }
    if let Some(id) = entries.free_id.as_ref().filter(|id| id.kind() == *kind) {
        return Some(by("id", &[(id.name(), "key")]));
    }
    let is_key = |field: &&FieldDescriptor| {
        field.kind() == *kind && is_key_name(field.name()) && !is_alternative(field)
    };
    match &entries.fields.iter().filter(is_key).collect::<Vec<_>>()[..] {
        [key] => Some(by("key", &[(key.name(), "key")])),
        [] if *kind != Kind::String => Some(by_index("key")),
        _ => None,
    }
}

/// Returns the ways to match `entries` with the parts in `list`, which are of this `kind`. The most
/// reliable comes first. `creates` says that the method may create records, whose keys the service
/// may choose.
pub(super) fn of_list(
    entries: &Entries,
    (list, kind): (&Name, &Kind),
    creates: bool,
) -> Vec<Match> {
    let fields = singles(kind);
    let [near, far] = always_present(&fields);
    let mut found = Vec::new();
    let index = fields.iter().find(|it| is_index(it.name()));
    let is_callers =
        |index: &&FieldDescriptor| entries.fields.iter().any(|it| it.name() == index.name());
    found.extend(
        index
            .filter(|it| !is_callers(it))
            .map(|it| by_index(it.name())),
    );
    if let Some(id) = entries
        .free_id
        .as_ref()
        .filter(|_| !creates || fields.len() < 4)
    {
        let is_repeated = fields
            .iter()
            .any(|it| it.name() == id.name() && it.name() != "id");
        found.extend(is_repeated.then(|| by("id", &[(id.name(), id.name())])));
    }
    // A text is no key, since the service may return it translated or transformed.
    if entries.kind == Kind::String && name(&entries.list).has(&["text"]) {
        return found;
    }
    let is_message = entries.kind.as_message().is_some();
    // Try the whole entry as the key. A message qualifies only if it is a key or an echoed request,
    // since the service may return a record changed.
    let is_whole_key =
        entries.fields.is_empty() || entries.names.iter().any(Name::lists_whole_keys);
    let is_entry = |path: &&FieldPath| {
        let part = path.leaf();
        part.kind() == entries.kind
            && match is_message {
                true => is_whole_key || part.name() == "request",
                false => entries.names.iter().any(|own| is_same_key(own, part)),
            }
    };
    let holder = near.iter().chain(&far).find(is_entry);
    found.extend(holder.map(|path| Match {
        foreign_key: is_owners_id(path.leaf()).then(|| path.clone()),
        ..by("key", &[(".", &path.to_string())])
    }));
    let is_listed = entries.names.iter().any(|own| list.ends_in(own));
    if entries.kind == *kind && is_whole_key && is_listed {
        found.push(by("key", &[(".", ".")]));
    }
    for own in always_present(&entries.fields) {
        // A call id beside other fields is a poor key. Most callers leave it empty, and calls with
        // equal keys cannot share a batch.
        let is_optional_id = |field: &FieldDescriptor| {
            is_call_id(field) && singles(&Kind::Message(field.parent_message().clone())).len() > 1
        };
        let own = own
            .iter()
            .filter(|path| is_key_name(path.leaf().name()) && !is_optional_id(path.leaf()));
        let mut pairs: Vec<Pair<'_>> = Vec::new();
        for path in own {
            let field = path.leaf();
            let is_its = |candidate: &&FieldPath| {
                let part = candidate.leaf();
                if is_foreign(path, &entries.fields, part) || is_foreign(candidate, &fields, field)
                {
                    return false;
                }
                let is_echo = creates && field.parent_message() == part.parent_message();
                field.kind() == part.kind()
                    && is_same_key(&name(field), part)
                    && !is_echo
                    && !(creates && names_kind(part, entries))
            };
            let part = near.iter().chain(&far).find(is_its);
            pairs.extend(part.map(|other| (path, other)));
        }
        let named = |key: &str| pairs.iter().find(|it| it.1.leaf().name() == key);
        match find_sufficient_key(named) {
            Some(pair) => found.push(by_key(&[*pair])),
            None if pairs.is_empty() => {}
            None => found.push(by_key(&pairs)),
        }
    }
    found
}

/// Returns the path of the entries' call id, if parts of this `kind` have one too and no other
/// field of the entries looks like a key.
pub(super) fn lone_call_id(entries: &Entries, kind: &Kind) -> Option<FieldPath> {
    let own = two_levels_of(&entries.fields).concat();
    let (ids, others): (Vec<_>, Vec<_>) = own.into_iter().partition(|path| is_call_id(path.leaf()));
    let has_key = others.iter().any(|path| is_key_name(path.leaf().name()));
    let path = ids.into_iter().next()?;
    (!has_key && two_levels(kind).iter().any(is_call_id)).then_some(path)
}
