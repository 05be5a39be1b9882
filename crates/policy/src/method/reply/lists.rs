//! Finds the lists that every caller would get whole, although they may hold something for each entry.

use std::collections::HashSet;

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use crate::{
    sections::ReplyFile,
    yaml::{Found, Position},
};

/// Refuses lists in `reply` outside of its `parts`, unless the policy allows them: each caller
/// gets a copy of all that is not a part.
pub(super) fn no_list_for_all(
    (path, at): (&str, Position),
    file: &ReplyFile,
    reply: &MessageDescriptor,
    parts: &[u32],
    remedy: &str,
    found: &mut Found,
) -> Option<()> {
    match list_in(reply, parts) {
        Some(list) if file.replicate.is_none() => {
            let name = list.full_name();
            let what = format!("{name} is a list, and each caller would get all of it: {remedy}");
            found.add(at, format!("{path}.reply: {what}"))
        }
        _ => Some(()),
    }
}

/// Finds a list in `reply`, at any depth, except for its fields `parts`. A list may hold
/// something for each entry, which would then reach the wrong callers.
pub(super) fn list_in(reply: &MessageDescriptor, parts: &[u32]) -> Option<FieldDescriptor> {
    let mut seen = HashSet::from([reply.full_name().to_owned()]);
    let mut rest = vec![reply.clone()];
    while let Some(message) = rest.pop() {
        for field in message.fields() {
            match field.kind() {
                _ if message == *reply && parts.contains(&field.number()) => {}
                _ if field.cardinality() == Cardinality::Repeated => return Some(field),
                Kind::Message(within) if seen.insert(within.full_name().into()) => {
                    rest.push(within);
                }
                _ => {}
            }
        }
    }
    None
}
