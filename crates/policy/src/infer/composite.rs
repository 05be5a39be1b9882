//! Finds a key by its structure: the fields that an entry and its part share, such as a topic and a partition.

use std::convert::identity;

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    effect::{Effect, noun},
    fields::{is_call_id, name, singles, two_levels},
    keys::{self, Located, Match},
    replies::Pairing,
};
use crate::vocabulary::{Name, find_row_key};

/// A key that no name suggests.
pub(super) struct Composite {
    pub(super) matched: Match,
    /// Whether it is tried before named keys and positions.
    pub(super) is_preferred: bool,
}

/// The key that parts of this `kind` share with their entries. `named` is the best key by its name.
pub(super) fn find(pairing: &Pairing<'_>, kind: &Kind, named: Option<&Match>) -> Option<Composite> {
    let Pairing {
        single, entries, ..
    } = pairing;
    let own = Name::of(single.name());
    let [mut fields, _] = keys::always_present(&entries.fields);
    fields.retain(|(_, field)| !is_call_id(field));
    let of_part = keys::always_present(&singles(kind)).concat();
    let shared = shared_key(single, &fields, &of_part)?;
    // What no caller gets can only be there to name the entry.
    let given = two_levels(&Kind::Message(single.output()));
    let only_names =
        |field: &str| pairing.is_twin() && given.iter().all(|given| given.name() != field);
    // Any other field of a write's part may hold its result.
    let is_echo = *kind != entries.kind
        && (read_key(single, shared.first()?.0).is_some()
            || shared.iter().all(|(field, _)| only_names(field)));
    // Events repeat their destination, and a computed answer may change any field.
    let is_event = own.only_adds() || entries.names.iter().any(Name::is_occurrence);
    let addresses_record = match Effect::of(single) {
        Effect::Read => own.only_gets(),
        Effect::Delete => is_echo,
        Effect::Create => false,
        Effect::Store | Effect::Update | Effect::Unknown => {
            is_echo && !is_event && shared.len() < fields.len()
        }
    };
    let widens = |named: &Match| {
        let (known, further): (Vec<&str>, Vec<&str>) = shared
            .iter()
            .map(|(field, _)| *field)
            .partition(|field| named.fields.iter().any(|known| known == field));
        !known.is_empty()
            && known.len() == named.fields.len()
            && further.into_iter().all(only_names)
    };
    let is_preferred = addresses_record && shared.len() > 1 && named.is_none_or(widens);
    (is_preferred || shared.iter().any(|(field, _)| only_names(field))).then(|| Composite {
        matched: keys::by("key", &shared),
        is_preferred,
    })
}

/// The `fields` of an entry that seem to be its key, each with its path in the part.
fn shared_key<'a>(
    method: &MethodDescriptor,
    fields: &'a [Located],
    of_part: &'a [Located],
) -> Option<Vec<(&'a str, &'a str)>> {
    let own = Name::of(method.name());
    let echoed = |(path, field): &'a Located| {
        let (other, _) = of_part.iter().find(|(other, part)| {
            let is_own = !other.contains('.') || part.parent_message() == field.parent_message();
            is_own && part.name() == field.name() && part.kind() == field.kind()
        })?;
        Some((&**path, &**other))
    };
    // A key leads its entry, apart from a scope that parts leave out.
    let candidates = fields
        .iter()
        .map(|field| may_identify(&field.1, &own).then(|| echoed(field))?);
    let mut leading = Vec::from_iter(candidates.skip_while(Option::is_none).map_while(identity));
    let Some(key) = read_key(method, leading.first()?.0) else {
        // A write's values follow the record's own id.
        let own_id = find_row_key(|key| leading.iter().position(|(field, _)| *field == key));
        if let (Some(last), false) = (own_id, own.only_gets()) {
            leading.truncate(last + 1);
        }
        return Some(leading);
    };
    let read_by = fields.iter().filter(|(path, _)| key.contains(path));
    Some(read_by.filter_map(echoed).collect())
}

/// Whether `field` may be part of a key. A part may have the new amount or version of its record.
fn may_identify(field: &FieldDescriptor, method: &Name) -> bool {
    let words = name(field);
    let is_value = words.is_amount() || words.is_control() || words.is_status();
    !matches!(field.kind(), Kind::Bool | Kind::Float | Kind::Double)
        && (method.only_gets() || words.names_one() || !is_value)
}

/// The fields by which the service reads one of the records that `write` changes, if `first` is among them.
pub(super) fn read_key(write: &MethodDescriptor, first: &str) -> Option<Vec<String>> {
    if Effect::of(write) == Effect::Read {
        return None;
    }
    let read = write.parent_service().methods().find(|read| {
        Name::of(read.name()).only_gets()
            && noun(read).is_like(&noun(write))
            && read.input().get_field_by_name(first).is_some()
            && !read.is_server_streaming()
            && !read.input().fields().any(|field| field.is_list())
            && !read
                .output()
                .fields()
                .any(|field| field.is_list() || field.is_map())
    })?;
    Some(
        read.input()
            .fields()
            .map(|field| field.name().to_owned())
            .collect(),
    )
}
