//! Builds the [`Table`] of a batch's reply, which gives each field its role. A role comes from the
//! policy, from a standard type, or from the field's name. The parent module lists the steps.

use ferry_wire::{Expected, Missing, ReplyCheck, Stream};
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::{
    dropped,
    envelope::Envelope,
    fit::Fit,
    lists::reject_copied_lists,
    named, no_failure, none_of,
    parts::{Parts, Splitting},
    silence, statuses, summary,
    table::{Layout, Role, Rows, Split, Table},
    tallies,
};
use crate::{
    method::{
        descriptors::{Place, kind, own_default},
        request::{columns, form::Form},
    },
    sections::{HeldFile, MethodFile, ReplyFile, RoleSource},
    yaml::{At, Found, Position},
};

/// The input of the classification: the rule (`whole`), the callers' `method`, and the `form` of
/// its batches.
pub(super) struct Subject<'a> {
    pub(super) whole: &'a MethodFile,
    /// The position at which errors about the reply as a whole are reported.
    pub(super) at: Position,
    pub(super) method: &'a MethodDescriptor,
    pub(super) form: &'a Form,
}

impl Subject<'_> {
    const fn file(&self) -> &ReplyFile {
        &self.whole.form.reply
    }

    fn root(&self) -> Place {
        Place::root(Kind::Message(self.form.target.output()))
    }

    pub(super) fn classify(&self, found: &mut Found) -> Option<Table> {
        let (path, file) = (&*self.whole.path, self.file());
        let (reply, is_same) = (self.form.target.output(), self.form.wrap.is_none());
        let mut rows = Rows::default();
        let required = self.required(&mut rows, found);
        let mut layout = Layout {
            unknown_fields: no_failure::classify(self.whole, &self.root(), &mut rows),
            reply: self.root(),
            name: reply.full_name().into(),
            is_copied: is_same || file.subresponse.is_none(),
            is_retyped: false,
            missing: missing(self.whole, found)?,
            columns: columns::table(self.whole, self.form, found)?,
            split: None,
            lacks: Vec::new(),
            levels: Vec::new(),
            removed: Vec::new(),
        };
        let unknown = tallies::classify(self.whole, &self.root(), &mut rows);
        layout.unknown_fields.extend(unknown);
        layout.is_retyped = layout.is_copied && layout.name != self.method.output().full_name();
        if !is_same && file.subresponse.is_none() && layout.columns.is_none() {
            layout.removed = dropped::classify(file, self.method, self.form, &mut rows);
        } else if let Some(name) = file.drop.first() {
            let what =
                "is for a rule with call whose reply has no parts or rows; leave the key out";
            return found.add(name.at, format!("{path}.reply.drop: {what}"));
        }
        match &file.subresponse {
            Some(name) => {
                let (split, lacks) = self.split(name, &mut rows, found)?;
                layout.split = Some(split);
                layout.lacks = lacks;
            }
            None => layout.lacks = self.copy(&layout, found)?,
        }
        self.check_lacks(&layout.lacks, found)?;
        required?;
        self.outside_parts(&mut layout, &mut rows, found)?;
        let table = Table { layout, rows };
        no_failure::check(self.whole, &table, found)?;
        tallies::check(self.whole, &table, found)?;
        Some(table)
    }

    /// Adds rows for the fields under `reply.require`.
    fn required(&self, rows: &mut Rows, found: &mut Found) -> Option<()> {
        let reply = self.form.target.output();
        let mut are_valid = true;
        for (i, file) in self.file().require.iter().enumerate() {
            let path = format!("{}.reply.require[{i}]", self.whole.path);
            match held(&path, file, &reply, found) {
                Some((field, check)) => {
                    rows.add(
                        self.root().child(&field),
                        Role::Required(check),
                        RoleSource::Policy,
                    );
                }
                None => are_valid = false,
            }
        }
        are_valid.then_some(())
    }

    /// Adds rows for the list of parts in the field `name`, and for the fields of a part. Returns
    /// the split, and the fields of the callers' reply that a batch does not supply.
    fn split(
        &self,
        name: &At<String>,
        rows: &mut Rows,
        found: &mut Found,
    ) -> Option<(Split, Vec<String>)> {
        let path = &self.whole.path;
        if let (Some(at), Some(_)) = (self.file().replicate, &self.form.wrap) {
            let what = "cannot be combined with subresponse_field: keep one of them";
            return found.add(at, format!("{path}.reply.replicate: {what}"));
        }
        let parts = Parts::of(path, name, &self.form.target, found)?;
        let holder = parts.holder.clone();
        let splitting = Splitting {
            whole: self.whole,
            form: self.form,
            reply: holder.message()?,
            parts,
        };
        splitting.classify(self.method, rows, found)
    }

    /// Checks that every caller can get a copy of a reply without parts. Returns the fields of the
    /// callers' reply that such a copy lacks.
    fn copy(&self, layout: &Layout, found: &mut Found) -> Option<Vec<String>> {
        let (path, file) = (&*self.whole.path, self.file());
        let keys = [
            "unwrap",
            "wrap",
            "legacy",
            "fill",
            "status_field",
            "status",
            "match",
            "missing",
        ];
        let what = "needs sub-responses: name their field with subresponse_field";
        none_of(&keys, (path, file), what, found)?;
        if self.form.target.is_server_streaming() {
            let what = "the reply is streamed: name its parts with subresponse_field";
            return found.add(self.at, format!("{path}.reply: {what}"));
        }
        let (reply, own) = (self.form.target.output(), self.method.output());
        let Some(lacks) = Fit::lacks_of_copy(&reply, &own, &layout.removed) else {
            return found.add(self.at, self.unsplit(layout));
        };
        // A copy that has none of the callers' fields probably means a mistake in the rule.
        if !lacks.is_empty() && lacks.len() == own.fields().len() && file.lacks.is_none() {
            let what = format!(
                "{}. If callers need no field, write under reply: lacks: [{}]",
                self.unsplit(layout),
                lacks.join(", ")
            );
            return found.add(self.at, what);
        }
        if self.whole.form.tensors.is_none() && file.columns.is_none() {
            let remedy = "name the field of its parts with reply.subresponse_field, or write reply: \
                          {replicate: true} if that is right";
            reject_copied_lists(
                (path, self.at),
                file,
                &reply,
                &layout.removed,
                remedy,
                found,
            )?;
        }
        Some(lacks)
    }

    /// Returns the error message, with advice, for a reply that callers cannot get a copy of.
    fn unsplit(&self, layout: &Layout) -> String {
        let (method, target) = (self.method, &self.form.target);
        let has_list = target
            .output()
            .fields()
            .any(|field| field.is_list() || field.is_map());
        let remedy = if has_list {
            "name the field of its parts with reply.subresponse_field"
        } else {
            "it has no part for each entry"
        };
        let misfits = Fit::misfits(&target.output(), &method.output(), &layout.removed);
        let mut differing = misfits.first().map_or_else(String::new, |field| {
            format!(
                "; to be copied, the callers' reply would need {} as field {}",
                field.name(),
                field.number()
            )
        });
        if !misfits.is_empty() && layout.columns.is_none() {
            let written = self.file().drop.iter().map(|name| &*name.value);
            let names = Vec::from_iter(written.chain(misfits.iter().map(FieldDescriptor::name)));
            differing += &format!(
                ". To discard what reports no failure, write under reply: drop: [{}]",
                names.join(", ")
            );
        }
        format!(
            "{}.reply: {} answers {}, and callers of {} get {}: {remedy}{differing}",
            self.whole.path,
            target.name(),
            target.output().full_name(),
            method.name(),
            method.output().full_name()
        )
    }

    /// Reports an error if one of the fields that callers would lack is required.
    fn check_lacks(&self, lacks: &[String], found: &mut Found) -> Option<()> {
        let own = self.method.output();
        let mut fields = lacks.iter().filter_map(|name| own.get_field_by_name(name));
        let Some(field) = fields.find(|field| field.cardinality() == Cardinality::Required) else {
            return Some(());
        };
        let what = format!(
            "{} is required, and callers would not get it",
            field.full_name()
        );
        found.add(self.at, format!("{}.reply: {what}", self.whole.path))
    }

    /// Adds rows for the fields outside the parts: those of the reply, and of the messages around
    /// the list.
    fn outside_parts(&self, layout: &mut Layout, rows: &mut Rows, found: &mut Found) -> Option<()> {
        let (root, file, split) = (self.root(), self.file(), layout.split.as_ref());
        let refusals = split.map(summary::refusals).unwrap_or_default();
        // Callers of another method get only their parts, and the fields under `reply.fill`.
        let envelope = Envelope {
            reply: &root,
            holder: split.map_or(&root, |split| &split.parts.holder),
            is_read: self.whole.form.read.is_some(),
            is_copied: layout.is_copied,
            copies_lists: self.form.wrap.is_some() || file.replicate.is_some(),
            removed: &layout.removed,
            refusals: &refusals,
            filled: split.map_or(&[], |split| &split.conversion.fill),
        };
        statuses::errors(
            self.whole,
            &envelope,
            split.map(|split| &split.parts),
            rows,
            found,
        )?;
        let mut fields = match split.map(|split| &split.parts) {
            Some(parts) if parts.stream == Some(Stream::Parts) => Vec::new(),
            parts => envelope.fields(parts.map(|parts| parts.number)),
        };
        fields.retain(|field| !rows.has_at(field, |role| matches!(role, Role::LegacyPart(_))));
        for field in fields {
            if split.is_some() {
                envelope.guess(&field, rows);
                silence::add_signs(&field, envelope.is_read, rows);
            }
            let number = field.steps[0].number();
            let mut columns = layout.columns.iter().flat_map(|table| &table.reply);
            let call_id = self.whole.form.call_id.as_ref();
            if call_id.is_some_and(|name| name.value == field.path().name) {
                rows.add(field.clone(), Role::CallId, RoleSource::Policy);
            }
            if columns.any(|(own, _)| *own == number) {
                rows.add(field, Role::Columns, RoleSource::Policy);
            } else if !layout.removed.contains(&number) {
                let is_passed_on = envelope.gives(&field);
                rows.add_delivery(field, is_passed_on, RoleSource::Descriptors);
            }
        }
        if let Some(field) = root.message()?.get_field_by_name("partial_success") {
            rows.add(root.child(&field), Role::PartialSuccess, RoleSource::Name);
        }
        layout.levels = envelope.known_fields();
        Some(())
    }
}

/// Returns the `reply.missing` setting. The outer `None` means that an error was reported.
fn missing(file: &MethodFile, found: &mut Found) -> Option<Option<Missing>> {
    match &file.form.reply.missing {
        Some(At {
            value: Missing::Alone,
            at,
        }) if file.form.read.is_none() => {
            let what = "alone: needs read: true, since a write would be sent twice";
            found.add(*at, format!("{}.reply.missing: {what}", file.path))
        }
        missing => Some(missing.as_ref().map(|missing| missing.value)),
    }
}

/// Resolves one item of `reply.require` to its field and its check.
fn held(
    path: &str,
    file: &HeldFile,
    reply: &MessageDescriptor,
    found: &mut Found,
) -> Option<(FieldDescriptor, ReplyCheck)> {
    let path = format!("{path}.field");
    let one = named(reply, &file.field, &path, found)?;
    if matches!(file.is, Expected::Flag(_)) && (one.kind() != Kind::Bool || one.is_list()) {
        let what = format!("is {}: must be bool to be true or false", kind(&one));
        return file.field.fault(path, what, found);
    }
    if let (Expected::Flag(_), Some(what)) = (file.is, own_default(&one)) {
        return file.field.fault(path, what, found);
    }
    let check = ReplyCheck {
        number: one.number(),
        name: one.name().into(),
        is: file.is,
        code: file.code,
    };
    Some((one, check))
}
