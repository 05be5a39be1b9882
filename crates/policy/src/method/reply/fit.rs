//! Decides whether a message from another method's reply can serve as the callers' own reply.
//! `conversion.rs` asks this of a part, and `classify.rs` of a whole reply.
//!
//! A message fits if it has the callers' type, or if that type has each of its fields, with the
//! same name and type. A part's fields are renumbered where the numbers differ.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::{
    method::descriptors::{alike, is_choice, same, single, unlike},
    sections::ReplyFile,
};

/// How a part maps to a caller's reply.
#[derive(Debug, Default)]
pub(super) struct Fit {
    /// Each field's number in the part and in the caller's reply; `None` if both have the same
    /// type.
    pub(super) renumber: Option<Vec<(u32, u32)>>,
    /// The names of the fields that only the caller's reply has.
    pub(super) lacks: Vec<String>,
}

impl Fit {
    /// Maps `part` to the callers' `reply`. Fails if the part has a field that the reply lacks,
    /// unless its number is in `read`. That lists the fields that callers do not need, such as a
    /// status, key or index that ferry reads itself.
    pub(super) fn of(
        part: &MessageDescriptor,
        reply: &MessageDescriptor,
        read: &[u32],
    ) -> Result<Self, String> {
        if same(part, reply) {
            return Ok(Self::default());
        }
        let mut renumber = Vec::new();
        for field in part.fields() {
            match Self::number(&field, reply) {
                Some(known) => renumber.push((field.number(), known)),
                None if read.contains(&field.number()) => {}
                None => {
                    let (reply, field) = (reply.name(), field.full_name());
                    return Err(format!("{reply} has no such field as {field}"));
                }
            }
        }
        if renumber.is_empty() && read.is_empty() && reply.fields().next().is_some() {
            return Err(format!("{} has none of its fields", part.name()));
        }
        let is_given =
            |field: &FieldDescriptor| renumber.iter().any(|(_, to)| *to == field.number());
        let lacks = reply.fields().filter(|field| !is_given(field));
        let lacks = lacks.map(|field| field.name().to_owned()).collect();
        Ok(Self {
            renumber: Some(renumber),
            lacks,
        })
    }

    /// Returns the fields of the `batch` reply that a copy cannot keep if it is read as `reply`. A
    /// copy is not renumbered, so the numbers must agree too.
    pub(super) fn misfits(
        batch: &MessageDescriptor,
        reply: &MessageDescriptor,
    ) -> Vec<FieldDescriptor> {
        if same(batch, reply) {
            return Vec::new();
        }
        let fits = |field: &FieldDescriptor| Self::number(field, reply) == Some(field.number());
        batch.fields().filter(|field| !fits(field)).collect()
    }

    /// Returns the fields of `reply` that a copy of the `batch` reply lacks.
    pub(super) fn lacks_of_copy(
        batch: &MessageDescriptor,
        reply: &MessageDescriptor,
    ) -> Vec<String> {
        let misfits = Self::misfits(batch, reply);
        let lacks = reply.fields().filter(|field| {
            let copied = batch.get_field(field.number());
            copied.is_none_or(|copied| misfits.contains(&copied))
        });
        lacks.map(|field| field.name().to_owned()).collect()
    }

    /// Returns the number of the field in the callers' `reply` that corresponds to `field`, if
    /// there is one.
    pub(super) fn number(field: &FieldDescriptor, reply: &MessageDescriptor) -> Option<u32> {
        let known = reply.get_field_by_name(field.name())?;
        // A member of a oneof may be written to a field outside one, but not the reverse.
        let leaves_oneof = is_choice(field) && !is_choice(&known) && alike(field, &known);
        let fits = !field.is_group() && (leaves_oneof || unlike(field, &known).is_none());
        fits.then(|| known.number())
    }

    /// Returns the advice for a `part` that does not fit `reply`, for the reason `why`.
    pub(super) fn remedy(
        part: &MessageDescriptor,
        reply: &MessageDescriptor,
        why: &str,
        file: &ReplyFile,
    ) -> String {
        let holds = |kind: Kind| {
            kind.as_message()
                .is_some_and(|held| Self::of(held, reply, &[]).is_ok())
        };
        let mut fields = part.fields().filter(|field| !field.is_list());
        let takes_part = |field: &FieldDescriptor| {
            single(field)
                && field
                    .kind()
                    .as_message()
                    .is_some_and(|held| same(held, part))
        };
        if file.unwrap.is_none() && fields.any(|field| holds(field.kind())) {
            "name the field that holds it with unwrap".into()
        } else if let Some(field) = reply.fields().find(takes_part) {
            format!("{why}; add under reply: wrap: {}", field.name())
        } else if file.unwrap.is_some() {
            format!("{why}; unwrap must name a message whose fields callers know")
        } else {
            format!("{why}; no policy can give callers that field")
        }
    }
}
