//! Resolves `reply.subresponse_field` to the list, map or stream of parts, and classifies the
//! fields of a part. `classify.rs` uses this for every reply that has parts.

use ferry_wire::Stream;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::{
    field_named,
    matching::Sides,
    none_of, statuses,
    table::{Conversion, Role, Rows, Split},
};
use crate::{
    method::{
        descriptors::{Place, fields, single},
        request::form::Form,
    },
    sections::{MethodFile, ReplyFile, RoleSource},
    yaml::{At, Found},
};

/// The location of a reply's parts.
pub(super) struct Parts {
    pub(super) name: At<String>,
    /// The message that holds the list of parts: the reply, or a message within it.
    pub(super) holder: Place,
    pub(super) number: u32,
    /// An element of the list, as a root.
    pub(super) element: Place,
    /// The part: the element, or its value if the list is a map.
    pub(super) part: Place,
    pub(super) stream: Option<Stream>,
    /// The list, relative to the reply. If each message of a stream is a part, this is the reply
    /// itself.
    pub(super) list: Place,
}

impl Parts {
    pub(super) fn of(
        path: &str,
        name: &At<String>,
        target: &MethodDescriptor,
        found: &mut Found,
    ) -> Option<Self> {
        let (reply, path) = (target.output(), format!("{path}.reply.subresponse_field"));
        let is_streamed = target.is_server_streaming();
        if name.value == "." && is_streamed {
            let element = Place::root(Kind::Message(reply));
            return Some(Self {
                name: name.clone(),
                holder: element.clone(),
                number: Stream::PARTS,
                part: element.clone(),
                list: element.clone(),
                element,
                stream: Some(Stream::Parts),
            });
        }
        let mut holder = Place::root(Kind::Message(reply));
        let mut own = name.clone();
        if let Some((around, last)) = name.value.rsplit_once('.').filter(|it| !it.0.is_empty()) {
            own.value = around.to_owned();
            holder = holder.resolve(&own, &path, found)?;
            own.value = last.to_owned();
        }
        let Some(within) = holder.message() else {
            return name.fault(path, NO_PARTS, found);
        };
        let meant = || fields::meant(within, &own.value).filter(FieldDescriptor::is_list);
        let list = field_named(within, &own, &path, found).or_else(meant)?;
        let element = Place::root(list.kind());
        if single(&list) || list.is_group() {
            return name.fault(path, NO_PARTS, found);
        }
        let value = element.children().pop().filter(|_| list.is_map());
        Some(Self {
            name: name.clone(),
            list: holder.child(&list),
            holder,
            number: list.number(),
            part: value.unwrap_or_else(|| element.clone()),
            element,
            stream: is_streamed.then_some(Stream::Lists),
        })
    }

    pub(super) fn is_map(&self) -> bool {
        self.part != self.element
    }

    pub(super) fn fields(&self) -> Vec<FieldDescriptor> {
        self.part
            .message()
            .into_iter()
            .flat_map(MessageDescriptor::fields)
            .collect()
    }

    /// Converts a `place` within an element of the list to a place relative to the reply.
    pub(super) fn locate(&self, place: &Place) -> Place {
        place
            .steps
            .iter()
            .fold(self.list.clone(), |to, step| to.child(step))
    }

    /// Returns the rest of the dotted `path` from the reply, if it leads to a field inside a part.
    pub(super) fn within<'p>(&self, path: &'p str) -> Option<&'p str> {
        match &*self.locate(&self.part).path().name {
            "" => Some(path),
            part => path.strip_prefix(part)?.strip_prefix('.'),
        }
    }

    /// Returns the place of a part's `field`, relative to the reply.
    pub(super) fn field(&self, field: &FieldDescriptor) -> Place {
        self.locate(&self.part.child(field))
    }
}

pub(super) const NO_PARTS: &str = "must be a repeated message, one for each entry";

/// The input for classifying a reply that is split into parts.
pub(super) struct Splitting<'a> {
    pub(super) whole: &'a MethodFile,
    pub(super) form: &'a Form,
    /// The message that holds the list of parts.
    pub(super) reply: &'a MessageDescriptor,
    pub(super) parts: Parts,
}

impl Splitting<'_> {
    pub(super) const fn file(&self) -> &ReplyFile {
        &self.whole.form.reply
    }

    /// Adds rows for the list of parts, and for the fields of a part. Returns the split, and the
    /// fields of the reply of `method` that a batch does not supply.
    pub(super) fn classify(
        self,
        method: &MethodDescriptor,
        rows: &mut Rows,
        found: &mut Found,
    ) -> Option<(Split, Vec<String>)> {
        let (path, file, parts) = (&*self.whole.path, self.file(), &self.parts);
        let has_own_fields = parts.stream != Some(Stream::Parts);
        if !has_own_fields {
            let what = "is about fields beside the parts, and this stream has only parts";
            none_of(&["fill", "require"], (path, file), what, found)?;
        }
        rows.add(parts.list.clone(), Role::Parts, RoleSource::Policy);
        let sides = Sides::of(self.whole, self.form, parts);
        let pairing = sides.resolve(rows, found);
        let reply = Some(self.reply).filter(|_| has_own_fields);
        statuses::written(self.whole, (reply, parts), &sides, rows, found)?;
        let pairing = pairing?;
        statuses::errors_in_part(self.whole, parts, rows, found)?;
        if let Some(name) = &file.legacy {
            self.add_legacy_part(name, rows, found)?;
        }
        let (conversion, lacks) = if self.form.wrap.is_some() {
            self.convert(method, rows, found)?
        } else {
            let what = "is for batches that call another method: without call, each caller gets \
                        the reply with its own sub-responses; leave it out";
            none_of(&["unwrap", "wrap", "fill"], (path, file), what, found)?;
            self.add_old_answers(rows);
            self.pass_on_all(rows);
            (Conversion::default(), Vec::new())
        };
        let split = Split {
            parts: self.parts,
            pairing,
            conversion,
        };
        statuses::add_standard_in_part(&split, &self.whole.form.reply, rows);
        Some((split, lacks))
    }

    /// Adds a row for each field of a part, to record that callers get it.
    pub(super) fn pass_on_all(&self, rows: &mut Rows) {
        let parts = &self.parts;
        for field in parts.fields() {
            rows.add(parts.field(&field), Role::PassedOn, RoleSource::Descriptors);
        }
    }
}
