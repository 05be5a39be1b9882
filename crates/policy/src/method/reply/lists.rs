//! Finds the lists in a reply that would be copied whole to every caller. Such a list may have an
//! element for each entry, which would leak to the other callers, so the loader rejects it.

use std::collections::HashSet;

use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};

use crate::{
    sections::ReplyFile,
    yaml::{Found, Position},
};

/// Reports a list in `reply` outside the fields `parts`, unless the policy sets `reply.replicate`.
/// Every caller gets a copy of whatever is not a part.
pub(super) fn reject_copied_lists(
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

/// Returns a list or map in `reply` at any depth, skipping the top-level fields whose numbers are
/// in `parts`.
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
