//! What an entry is, once its method's names are resolved: the caller's whole request, a message
//! that some of its fields make, one message of a list, or one string or bytes of a list.

use ferry_layers::wire::{Kind, Made, Wrap};
use prost_reflect::MessageDescriptor;

use super::form::Form;
use crate::{
    method::descriptors::{Place, Types, kind},
    sections::MethodFile,
    yaml::Found,
};

impl Form {
    /// What a policy calls an entry: an element of the batch's list, or the caller's request within it.
    pub(crate) fn entry_place(&self) -> Place {
        let element = Place::root(self.batched.kind());
        let wrapped = self.wrap.as_ref().and_then(|wrap| wrap.field.as_ref());
        match wrapped.and_then(|(number, _)| element.message()?.get_field(*number)) {
            Some(field) => element.child(&field),
            None => element,
        }
    }

    /// The type of an entry that `lift` takes whole, if that is a message.
    pub(crate) fn whole(&self) -> Option<MessageDescriptor> {
        self.batched
            .kind()
            .as_message()
            .filter(|_| self.bare)
            .cloned()
    }

    /// Whether the single form of the same method has its whole entry in one field.
    pub(crate) fn lifts_element(&self, file: &MethodFile) -> bool {
        let (Some(lift), None) = (&file.lift, &self.wrap) else {
            return false;
        };
        let list = self.batched.name();
        let names_list = lift.fields.iter().any(|(_, to)| to.value == list);
        self.bare || names_list && self.entry.get_field_by_name(list).is_none()
    }

    /// Whether entries are strings or numbers, and `entry_key: [.]` makes each its own key.
    pub(crate) fn is_own_key(&self, file: &MethodFile) -> bool {
        let is_value = self.bare && self.whole().is_none();
        is_value && matches!(&file.entry_key[..], [key] if key.value == ".")
    }

    /// Rejects `entry_key`, `require` and `max_field_bytes` if they name fields of a scalar entry, and `lift`
    /// into a nested list.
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

    /// Adds the types on the way from the `request` to an entry, and returns the entry's.
    /// `lifts` says whether some of the request's fields make the entry.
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
