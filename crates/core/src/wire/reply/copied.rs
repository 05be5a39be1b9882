//! Removes the fields that are unsafe to copy from a batch's reply to its callers.
//!
//! In a reply of the callers' own type, only an unknown list is unsafe: it may have an element for each entry.
//! Other unknown fields are usual there, since descriptors may be partial.

use bytes::Bytes;

use super::doubt::Doubt;
use crate::wire::{
    encoding::records,
    plan::{Plan, SplitError},
    request::Piece,
};

impl Plan {
    /// The doubt that a count in the `reply` to `pieces` raises, unless all entries have succeeded.
    pub(super) fn wrong_count(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
    ) -> Result<Option<Doubt>, SplitError> {
        for count in &self.rules.known.counts {
            if count.may_be_absent && matches!(count.at.find(reply), Ok(None)) {
                continue;
            }
            let entries = pieces.iter().map(|piece| i64::from(piece.entries())).sum();
            let expected = if count.is_of_failures { 0 } else { entries };
            let value = count.at.number(reply).map_err(|why| self.no_reply(why))?;
            if value != expected {
                let name = count.at.name.clone();
                return Ok(Some(Doubt::Count {
                    name,
                    value,
                    entries,
                }));
            }
        }
        Ok(None)
    }

    /// `reply` without the fields that the rule drops.
    pub(super) fn without_dropped_fields(&self, reply: &Bytes) -> Result<Bytes, SplitError> {
        let dropped = &self.rules.known.dropped;
        if dropped.is_empty() {
            return Ok(reply.clone());
        }
        let mut rest = Vec::new();
        for field in records(reply) {
            let field = field.map_err(|why| self.no_reply(why))?;
            if !dropped.contains(&field.number) {
                rest.extend_from_slice(&reply[field.start..field.end]);
            }
        }
        Ok(rest.into())
    }

    /// The `reply` to `pieces` without unsafe unknown fields, and the doubt that they raise. `None` if it has none.
    pub(super) fn without_unsafe_fields(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
    ) -> Option<(Bytes, Doubt)> {
        let is_retyped = self.rules.known.is_copy_retyped;
        if !is_retyped && pieces.len() < 2 {
            return None;
        }
        let mut cleaned: Option<(Bytes, Doubt)> = None;
        for (path, known) in &self.rules.known.copied {
            let reply = cleaned.as_ref().map_or(reply, |(rest, _)| &rest[..]);
            let Ok(Some(message)) = path.find(reply) else {
                continue;
            };
            let fields = || records(&message).flatten();
            let mut unknown: Vec<_> = fields()
                .filter(|field| !known.contains(&field.number))
                .collect();
            unknown.sort_unstable_by_key(|field| field.number);
            let mut numbers = Vec::new();
            for run in unknown.chunk_by(|one, next| one.number == next.number) {
                // A packed list is one record, and cannot be told from opaque bytes.
                if is_retyped || run.len() > 1 {
                    numbers.push(run[0].number);
                }
            }
            let doubt = match numbers.first() {
                None => continue,
                Some(&number) if is_retyped => Doubt::UnknownField(number),
                Some(&number) => Doubt::UnknownList(number),
            };
            let mut rest = Vec::with_capacity(message.len());
            for field in fields().filter(|field| numbers.binary_search(&field.number).is_err()) {
                rest.extend_from_slice(&message[field.start..field.end]);
            }
            if !path.steps.is_empty() {
                rest = path.replace(reply, Some(&rest));
            }
            cleaned = Some((rest.into(), doubt));
        }
        cleaned
    }
}
