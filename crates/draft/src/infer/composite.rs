//! Finds a key for `reply.match` by structure instead of by name: the key consists of the fields
//! that an entry and its part both have, such as a topic and a partition. Used by `replies.rs`.

use std::convert::identity;

use ferry_policy::FieldPath;
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    effect::{Effect, noun},
    fields::{is_call_id, name, singles, two_levels},
    keys::{self, Match, Pair},
    paths::Steps,
    replies::Pairing,
};
use crate::vocabulary::{Name, find_row_key};

/// A key that was found by structure.
pub(super) struct Composite {
    pub(super) matched: Match,
    /// Whether to try this key before named keys and matching by position, rather than after them.
    pub(super) is_preferred: bool,
}

/// Returns the key that parts of this `kind` share with their entries, if there is a plausible one.
/// `named` is the best match that `keys.rs` found by name.
pub(super) fn find(pairing: &Pairing<'_>, kind: &Kind, named: Option<&Match>) -> Option<Composite> {
    let Pairing {
        single, entries, ..
    } = pairing;
    let own = Name::of(single.name());
    let [mut fields, _] = keys::always_present(&entries.fields);
    fields.retain(|path| !is_call_id(path.leaf()));
    let of_part = keys::always_present(&singles(kind)).concat();
    let shared = shared_key(single, &fields, &of_part)?;
    // If the single method's reply lacks a field of the part, the field's only purpose can be to
    // identify the entry.
    let given = two_levels(&Kind::Message(single.output()));
    let only_names = |field: &FieldPath| {
        pairing.is_twin()
            && given
                .iter()
                .all(|given| given.name() != field.leaf().name())
    };
    // A field in a write's part may hold the write's result. Assume that it echoes the key only if
    // the service reads records by it, or if the single reply lacks all shared fields.
    let is_echo = *kind != entries.kind
        && (read_key(single, shared.first()?.0.leaf().name()).is_some()
            || shared.iter().all(|(field, _)| only_names(field)));
    // The shared fields do not identify an event, since many events have the same destination. Nor
    // do they identify a computed answer, in which any field may differ from the entry's.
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
        let (known, further): (Vec<_>, Vec<_>) = shared
            .iter()
            .map(|(field, _)| *field)
            .partition(|field| named.fields.contains(&field.to_string()));
        !known.is_empty()
            && known.len() == named.fields.len()
            && further.into_iter().all(only_names)
    };
    let is_preferred = addresses_record && shared.len() > 1 && named.is_none_or(widens);
    (is_preferred || shared.iter().any(|(field, _)| only_names(field))).then(|| Composite {
        matched: keys::by_key(&shared),
        is_preferred,
    })
}

/// Returns the `fields` of an entry that seem to form its key, as pairs of the path in the entry
/// and the path in the part.
fn shared_key<'a>(
    method: &MethodDescriptor,
    fields: &'a [FieldPath],
    of_part: &'a [FieldPath],
) -> Option<Vec<Pair<'a>>> {
    let own = Name::of(method.name());
    let echoed = |path: &'a FieldPath| {
        let field = path.leaf();
        let other = of_part.iter().find(|other| {
            let part = other.leaf();
            let is_own = !other.is_nested() || part.parent_message() == field.parent_message();
            is_own && part.name() == field.name() && part.kind() == field.kind()
        })?;
        Some((path, other))
    };
    // The key is the first run of fields that the part repeats. Fields in front of that run may be
    // a scope that parts leave out.
    let candidates = fields
        .iter()
        .map(|field| may_identify(field.leaf(), &own).then(|| echoed(field))?);
    let mut leading = Vec::from_iter(candidates.skip_while(Option::is_none).map_while(identity));
    let Some(key) = read_key(method, leading.first()?.0.leaf().name()) else {
        // In a write, the fields after the record's own id are values, so the key ends there.
        let own_id = find_row_key(|key| {
            leading
                .iter()
                .position(|(field, _)| field.leaf().name() == key)
        });
        if let (Some(last), false) = (own_id, own.only_gets()) {
            leading.truncate(last + 1);
        }
        return Some(leading);
    };
    let read_by = fields.iter().filter(|path| key.contains(&path.to_string()));
    Some(read_by.filter_map(echoed).collect())
}

/// Returns whether `field` may be part of a key. Unless `method` is a plain read, an amount, a
/// version or a status may not, since the part may hold its new value.
fn may_identify(field: &FieldDescriptor, method: &Name) -> bool {
    let words = name(field);
    let is_value = words.is_amount() || words.is_control() || words.is_status();
    !matches!(field.kind(), Kind::Bool | Kind::Float | Kind::Double)
        && (method.only_gets() || words.names_one() || !is_value)
}

/// Returns the request fields of the method that reads one record of the kind that `write` changes.
/// Returns `None` if `write` is a read, or if no such method takes the field `first`.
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
