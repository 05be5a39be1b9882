//! The methods of [`Form`] that describe a rule's entries. An entry is one of these:
//!
//! - the caller's whole request;
//! - a message that is built from some of the request's fields;
//! - one element of a list in the request: a message, a string, bytes or a number.

use ferry_wire::{Kind, Made, Wrap};
use prost_reflect::MessageDescriptor;

use super::form::Form;
use crate::{
    method::descriptors::{Place, Types, kind},
    sections::MethodFile,
    yaml::Found,
};

impl Form {
    /// Returns the place of an entry within an element of the batch's list: the element itself, or
    /// the field under `wrap`. The paths of an entry's key fields start from this place.
    pub(crate) fn entry_place(&self) -> Place {
        let element = Place::root(self.batched.kind());
        let wrapped = self.wrap.as_ref().and_then(|wrap| wrap.field.as_ref());
        match wrapped.and_then(|(number, _)| element.message()?.get_field(*number)) {
            Some(field) => element.child(&field),
            None => element,
        }
    }

    /// Returns the entry's message type, if `lift` takes the whole entry from one field of the
    /// request.
    pub(crate) fn whole(&self) -> Option<MessageDescriptor> {
        self.batched
            .kind()
            .as_message()
            .filter(|_| self.bare)
            .cloned()
    }

    /// Returns whether the method has a single form that holds its whole entry in one field. Always
    /// false for a rule with `call`.
    pub(crate) fn lifts_element(&self, file: &MethodFile) -> bool {
        let (Some(lift), None) = (&file.lift, &self.wrap) else {
            return false;
        };
        let list = self.batched.name();
        let names_list = lift.fields.iter().any(|(_, to)| to.value == list);
        self.bare || names_list && self.entry.get_field_by_name(list).is_none()
    }

    /// Returns whether entries are scalars, and `entry_key: [.]` makes each entry its own key.
    pub(crate) fn is_own_key(&self, file: &MethodFile) -> bool {
        let is_value = self.bare && self.whole().is_none();
        is_value && matches!(&file.entry_key[..], [key] if key.value == ".")
    }

    /// Rejects `entry_key`, `require` and `max_field_bytes` if they name fields of a scalar entry.
    /// Without `call`, also rejects `lift` into a nested list.
    pub(crate) fn check_entry_settings(&self, file: &MethodFile, found: &mut Found) -> Option<()> {
        let list = &file.batched_field.value;
        let of = kind(&self.batched);
        let of = of.trim_start_matches("repeated ");
        if let (Some(lift), None) = (&file.lift, &self.wrap)
            && !self.around.is_empty()
        {
            let what = format!("is for a list in the request itself, and not for {list}");
            return found.add(lift.at, format!("{}.lift: {what}", file.path));
        }
        let sizes = file.form.max_field_bytes.first();
        let keys = [
            (
                "entry_key",
                file.entry_key.first().filter(|_| !self.is_own_key(file)),
            ),
            ("require", file.require.first()),
            ("max_field_bytes", sizes.map(|(name, _)| name)),
        ];
        let named = keys.into_iter().find_map(|(key, name)| Some((key, name?)));
        match named.filter(|_| self.bare && self.whole().is_none()) {
            None => Some(()),
            Some((key, name)) => {
                let remedy = if key == "entry_key" {
                    "write [.] for the entry itself"
                } else {
                    "leave it out"
                };
                let what = format!("an entry of {list} is {of} and has no fields; {remedy}");
                name.fault(format_args!("{}.{key}", file.path), what, found)
            }
        }
    }

    /// Adds the message types on the path from the `request` to an entry to `types`. Returns the
    /// index of the type that has the entry's fields and, for a rule with `call`, the completed
    /// [`Wrap`]. `lifts` says whether the rule has `lift`.
    pub(crate) fn entry_type(
        &self,
        types: &mut Types,
        request: usize,
        lifts: bool,
    ) -> Option<(usize, Option<Wrap>)> {
        let number = self.batched.number();
        if let Some(wrap) = &self.wrap {
            if !lifts {
                return Some((request, Some(wrap.clone())));
            }
            let entry = types.own(&self.entry);
            let made = match self.bare {
                false => Made::Message(entry),
                true => {
                    types.forget(entry, |field| field != number);
                    types.field_mut(entry, number)?.repeated = false;
                    Made::Value(entry)
                }
            };
            let entry_of = Some(made);
            return Some((
                entry,
                Some(Wrap {
                    entry: entry_of,
                    ..wrap.clone()
                }),
            ));
        }
        let mut holder = request;
        for step in &self.around {
            let within = types.own(step.kind().as_message()?);
            types.field_mut(holder, step.number())?.kind = Kind::Message(within);
            holder = within;
        }
        if self.bare {
            return Some((request, None));
        }
        let entry = types.own(&self.entry);
        types.field_mut(holder, number)?.kind = Kind::Message(entry);
        Some((entry, None))
    }
}
