//! Resolves `reply.subresponse_field` to the list, map or stream of parts, and classifies the
//! fields of a part. `classify.rs` uses this for every reply that has parts.

use ferry_wire::Stream;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::{
    lists::reject_copied_lists,
    matching::Sides,
    named, none_of, statuses, summary,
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
        let list = named(within, &own, &path, found).or_else(meant)?;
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
        path.strip_prefix(&self.locate(&self.part).path().name)?
            .strip_prefix('.')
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
            none_of(&["fill", "require", "errors"], (path, file), what, found)?;
        }
        rows.add(parts.list.clone(), Role::Parts, RoleSource::Policy);
        let sides = Sides::of(self.whole, self.form, parts);
        let pairing = sides.resolve(rows, found);
        let reply = Some(self.reply).filter(|_| has_own_fields);
        let listing = statuses::written(self.whole, (reply, parts), &sides, rows, found)?;
        let pairing = pairing?;
        statuses::errors_in_part(self.whole, parts, rows, found)?;
        if let Some(name) = &file.legacy {
            self.add_legacy_part(name, rows, found)?;
        }
        let mut needs_part = false;
        let (conversion, lacks) = if self.form.wrap.is_some() {
            self.convert(method, rows, found)?
        } else {
            let what = "is for batches that call another method: without call, each caller gets \
                        the reply with its own sub-responses; leave it out";
            none_of(&["unwrap", "wrap", "fill"], (path, file), what, found)?;
            self.add_old_answers(rows);
            self.no_other_lists(rows, found)?;
            let has_statuses = rows.has_entry_statuses()
                || parts
                    .fields()
                    .iter()
                    .any(|field| statuses::looks_like_status(parts, field, rows));
            needs_part = has_statuses && file.matching.is_none() && !parts.is_map();
            self.guess_statuses(rows);
            self.pass_on_all(rows);
            (Conversion::default(), Vec::new())
        };
        let split = Split {
            parts: self.parts,
            pairing,
            needs_part,
            listing,
            conversion,
        };
        summary::add_shown_errors(&split, rows);
        Some((split, lacks))
    }

    /// Adds a row for each field of a part, to record that callers get it.
    pub(super) fn pass_on_all(&self, rows: &mut Rows) {
        let parts = &self.parts;
        for field in parts.fields() {
            rows.add(parts.field(&field), Role::PassedOn, RoleSource::Descriptors);
        }
    }

    /// Reports any other list that would be copied whole to each caller of the batch method itself.
    fn no_other_lists(&self, rows: &Rows, found: &mut Found) -> Option<()> {
        let (file, parts) = (self.file(), &self.parts);
        let at = (&*self.whole.path, parts.name.at);
        let mut remedy = "write replicate: true beside subresponse_field if that is right; else \
                          ferry cannot split this reply"
            .to_owned();
        let mut divided = vec![parts.number];
        for row in rows.iter() {
            match &row.role {
                Role::StatusList(list) if list.holder.is_none() => divided.push(list.number),
                Role::LegacyPart(field) => divided.push(field.number),
                Role::OldAnswer {
                    is_mappable: true, ..
                } if self.whole.lift.is_some() => {
                    remedy = format!(
                        "if old clients read their answer in {0}, add under reply: legacy: {0}",
                        row.place.name()
                    );
                }
                _ => {}
            }
        }
        reject_copied_lists(at, file, self.reply, &divided, &remedy, found)?;
        for step in &parts.holder.steps {
            // Skip the other members of the step's oneof, which no caller gets.
            let rivals = Place::root(step.kind())
                .child(step)
                .path()
                .steps
                .remove(0)
                .rivals;
            let own = [&rivals[..], &[step.number()]].concat();
            reject_copied_lists(at, file, step.parent_message(), &own, &remedy, found)?;
        }
        Some(())
    }

    /// Adds rows for a part's fields that look like statuses, for a rule without `call`.
    fn guess_statuses(&self, rows: &mut Rows) {
        let parts = &self.parts;
        let has_status = self.file().status.is_some();
        let mut fields = parts.fields();
        fields.retain(|field| !rows.has_written_status(&parts.field(field)));
        // A legacy client does not look for a status in the parts, so ferry has to fail its call.
        let has_old_field = rows.has(|role| matches!(role, Role::LegacyPart(_)));
        let is_older = self.whole.lift.iter().any(|lift| lift.from.is_some())
            || rows.has(|role| matches!(role, Role::LegacyPart(field) if !field.keeps_failures));
        if is_older {
            for field in &fields {
                // Guess flags even beside a named status: a server may clear `success` and leave
                // the code unset.
                if !has_status || has_old_field && field.kind() == Kind::Bool {
                    statuses::guess_in_part(parts, field, rows);
                }
            }
        }
        let is_write = self.whole.form.read.is_none();
        if is_older && has_old_field && is_write && !rows.has_part_statuses() {
            summary::add_refused_writes(parts, rows);
        }
        if !rows.has_part_statuses() {
            for field in &fields {
                statuses::add_passed(parts, field, rows);
            }
        }
    }
}
