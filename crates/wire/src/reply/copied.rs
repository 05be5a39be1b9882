//! Checks and cleans the fields of a batch's reply that are copied to every caller. `split.rs` uses
//! this to remove unsafe unknown fields and the fields that the rule drops, and to check those
//! dropped fields that count entries.
//!
//! If the reply has the callers' own type, the only unsafe unknown field is a list in a shared
//! reply, because it may have an element for each entry. Other unknown fields are normal there,
//! since descriptors may be partial. If callers decode the copy as another type, every unknown
//! field is unsafe: its number may mean something else in that type.

use bytes::Bytes;

use super::doubt::Doubt;
use crate::{
    encoding::records,
    plan::{Plan, SplitError},
    request::Piece,
};

impl Plan {
    /// Returns a doubt if a count in `reply` does not show that all entries of `pieces` succeeded.
    pub(super) fn wrong_count(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
    ) -> Result<Option<Doubt>, SplitError> {
        for count in &self.shape.known.counts {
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

    /// Returns `reply` without the top-level fields that the rule drops.
    pub(super) fn without_dropped_fields(&self, reply: &Bytes) -> Result<Bytes, SplitError> {
        let dropped = &self.shape.known.dropped;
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

    /// Returns `reply` without its unsafe unknown fields, and the doubt that those fields raise.
    /// Returns `None` if it has no such field.
    pub(super) fn without_unsafe_fields(
        &self,
        reply: &[u8],
        pieces: &[&Piece],
    ) -> Option<(Bytes, Doubt)> {
        let is_retyped = self.shape.known.is_copy_retyped;
        if !is_retyped && pieces.len() < 2 {
            return None;
        }
        let mut cleaned: Option<(Bytes, Doubt)> = None;
        for (path, known) in &self.shape.known.copied {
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
                // Only a number that repeats is taken for a list. A packed list is a single record,
                // and looks like any other bytes.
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
