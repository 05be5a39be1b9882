//! Lists the fields outside a reply's parts, and says which of them callers get.
//!
//! The *holder* is the message that holds the list of parts. The *envelope* is everything else in
//! the reply: the other fields of each *level*, from the reply down to the holder.

use ferry_wire::{Fill, Path, Stream};
use prost_reflect::FieldDescriptor;

use super::table::Layout;
use crate::method::descriptors::{Place, fields, single};

/// Bounds the search below one field, since types that refer to each other have very many paths.
const MAX_FIELDS: usize = 1024;

impl Layout {
    pub(super) fn holder(&self) -> &Place {
        let split = self.split.as_ref();
        split.map_or(&self.reply, |split| &split.parts.holder)
    }

    /// Returns the messages from the reply down to the holder.
    pub(super) fn levels(&self) -> Vec<Place> {
        let mut levels = vec![self.reply.clone()];
        for step in &self.holder().steps {
            levels.push(levels[levels.len() - 1].child(step));
        }
        levels
    }

    /// Returns the fields of the envelope.
    pub(super) fn envelope(&self) -> Vec<Place> {
        let parts = self.split.as_ref().map(|split| &split.parts);
        if parts.is_some_and(|parts| parts.stream == Some(Stream::Parts)) {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.levels().iter().flat_map(fields_of));
        all.retain(|place| parts.is_none_or(|parts| !parts.list.is_within(place)));
        all
    }

    /// Returns the item of `reply.fill` that gives callers the value at `place`.
    pub(super) fn fill_of(&self, place: &Place) -> Option<&Fill> {
        let below = place.steps.strip_prefix(&self.holder().steps[..])?;
        let mut filled = self.split.as_ref()?.conversion.fill.iter();
        filled.find(|fill| {
            below
                .first()
                .is_some_and(|outer| outer.number() == fill.from)
        })
    }

    /// Returns whether callers get the envelope's value at `place`.
    pub(super) fn gives(&self, place: &Place) -> bool {
        self.in_own_reply(place).is_some()
    }

    /// Returns the path at which a caller's reply has the envelope's value at `place`, or `None` if
    /// callers do not get it.
    pub(super) fn in_own_reply(&self, place: &Place) -> Option<Path> {
        let (mut path, numbers) = (place.path(), fields::numbers(&place.steps));
        if self.removed.iter().any(|outer| numbers.starts_with(outer)) {
            return None;
        }
        if !self.is_copied {
            let fill = self.fill_of(place)?;
            path.steps.drain(..self.holder().steps.len());
            path.steps[0].number = fill.to;
            path.steps[0].rivals.clear();
        }
        Some(path)
    }
}

pub(super) fn is_list(place: &Place) -> bool {
    place
        .steps
        .last()
        .is_some_and(|field| field.is_list() || field.is_map())
}

pub(super) fn fields_of(place: &Place) -> Vec<Place> {
    let fields = place.message().into_iter().flat_map(|own| own.fields());
    fields.map(|field| place.child(&field)).collect()
}

/// Returns `field` and the fields within it, breadth first. Does not descend into lists or
/// recursive types, and stops at about `MAX_FIELDS`.
pub(super) fn with_descendants(field: &Place) -> Vec<Place> {
    let mut all = vec![field.clone()];
    let mut next = 0;
    while next < all.len() && all.len() < MAX_FIELDS {
        let place = &all[next];
        let ends = |step: &FieldDescriptor| {
            !single(step) || place.message() == Some(step.parent_message())
        };
        if !place.steps[field.steps.len() - 1..].iter().any(ends) {
            let inner = fields_of(place);
            all.extend(inner);
        }
        next += 1;
    }
    all
}
