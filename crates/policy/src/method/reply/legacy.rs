//! Resolves `reply.legacy`, the singular field in which legacy clients read their part. Also finds
//! the fields that only such clients seem to read, for advice. `parts.rs` uses both.

use ferry_wire::LegacyReply;
use prost_reflect::FieldDescriptor;

use super::{
    field_named,
    parts::Splitting,
    table::{Role, Rows},
};
use crate::{
    method::descriptors::{Place, alike, kind, single, type_name},
    sections::RoleSource,
    vocabulary::loader,
    yaml::{At, Found},
};

impl Splitting<'_> {
    /// Resolves `reply.legacy` to the field `name`, and adds its row. `rows` must already have the
    /// statuses that the policy names.
    pub(super) fn add_legacy_part(
        &self,
        name: &At<String>,
        rows: &mut Rows,
        found: &mut Found,
    ) -> Option<()> {
        let file = &self.whole.form.reply;
        let path = format!("{}.reply.legacy", self.whole.path);
        if let Some(why) = self.has_no_legacy_callers() {
            return name.fault(path, why, found);
        }
        let field = field_named(self.reply, name, &path, found)?;
        if !self.takes_part(&field) {
            let what = format!(
                "is {}: must be one {}, as a part is; ferry cannot map other old replies",
                kind(&field),
                type_name(&self.parts.part.kind)
            );
            return name.fault(path, what, found);
        }
        if self.is_checked(&field) {
            let what = "is also under errors or require, which are about the whole batch; keep one of them";
            return name.fault(path, what, found);
        }
        if let Some(at) = file.keeps_failures
            && (rows.has(|role| matches!(role, Role::StatusList(_)))
                || !file.status_type.codes.is_empty())
        {
            let what = "OK: leaves every failure in the caller's part, so it cannot be combined with codes \
                        or a list of statuses";
            return found.add(at, format!("{}.reply.status.else: {what}", self.whole.path));
        }
        let legacy = LegacyReply {
            number: field.number(),
            name: field.name().into(),
            keeps_failures: file.keeps_failures.is_some(),
        };
        rows.add(
            self.parts.holder.child(&field),
            Role::LegacyPart(legacy),
            RoleSource::Policy,
        );
        Some(())
    }

    /// Returns why `reply.legacy` cannot apply to this rule, or `None` if it can.
    fn has_no_legacy_callers(&self) -> Option<&'static str> {
        match &self.whole.lift {
            _ if self.form.wrap.is_some() => Some(
                "is for old clients of the same method; with call, name the caller's field with reply.wrap",
            ),
            None => Some("needs lift, which makes an entry of an old client's request"),
            // With `lift.from`, the descriptors do not have the reply that legacy clients expect.
            Some(lift) if lift.from.is_some() => Some(
                "cannot be combined with lift.from: ferry maps an old reply only if the request still has \
                 both forms",
            ),
            Some(_) => None,
        }
    }

    /// Returns whether `field` is singular, and has the type of a part.
    pub(super) fn takes_part(&self, field: &FieldDescriptor) -> bool {
        single(field) && type_name(&field.kind()) == type_name(&self.parts.part.kind)
    }

    /// Returns whether `field` is under `reply.errors` or `reply.require`, so that the policy
    /// expects it in a batch's reply.
    fn is_checked(&self, field: &FieldDescriptor) -> bool {
        let file = &self.whole.form.reply;
        let name = self.parts.holder.child(field).path().name;
        let errors = file.errors.iter().map(|error| &error.field);
        errors
            .chain(file.require.iter().map(|held| &held.field))
            .any(|written| written.value == name)
    }

    /// Adds rows for the fields that legacy clients seem to read, and that no batch fills.
    pub(super) fn add_old_answers(&self, rows: &mut Rows) {
        let holder = &self.parts.holder;
        let is_legacy_part = |role: &Role| matches!(role, Role::LegacyPart(_));
        let mut old = Vec::from_iter(self.reply.fields());
        old.retain(|field| {
            field.number() != self.parts.number
                && !rows.has_at(&holder.child(field), is_legacy_part)
                && !self.is_checked(field)
                && (is_deprecated(field) || self.seems_old(field))
        });
        let is_evident = old.iter().any(|field| self.seems_old(field));
        old.retain(|field| !is_evident || self.seems_old(field));
        let is_converted = self.whole.converts_legacy_calls();
        let is_mappable = matches!(&old[..], [field] if self.takes_part(field))
            && !rows.has(is_legacy_part)
            && !is_converted;
        for field in old {
            rows.add(
                holder.child(&field),
                Role::OldAnswer {
                    is_mappable,
                    is_evident,
                },
                RoleSource::Name,
            );
        }
    }

    /// Returns whether `field` looks like the answer for legacy clients: it is the singular of the
    /// list of parts, or it duplicates something in a part.
    fn seems_old(&self, field: &FieldDescriptor) -> bool {
        let list = self.parts.name.value.rsplit('.').next().unwrap_or_default();
        let is_singular = loader::is_plural_of(list, field.name());
        let part = &self.parts.part;
        let is_in_part = |own: &Place| {
            own.kind == field.kind() && (own.message().is_some() || own.name() == field.name())
        };
        is_deprecated(field) && (is_in_part(part) || part.children().iter().any(is_in_part))
            || is_singular && self.takes_part(field)
            || self.is_of_flat_part(field)
    }

    /// Returns whether `field` belongs to a flat copy of a part's result fields beside the list.
    /// The copy may lack the key and the status, which only a list needs.
    fn is_of_flat_part(&self, field: &FieldDescriptor) -> bool {
        let is_result = |own: &FieldDescriptor| {
            let name = own.name();
            self.form.entry.get_field_by_name(name).is_none()
                && (!loader::is_key_name(name) || self.reply.get_field_by_name(name).is_some())
                && !(loader::is_index(name)
                    || loader::is_status(name)
                    || loader::is_failure_name(name))
        };
        let is_repeated = |own: &FieldDescriptor| {
            let outer = self.reply.get_field_by_name(own.name());
            outer.is_some_and(|outer| alike(&outer, own))
        };
        let fields = self
            .parts
            .part
            .message()
            .into_iter()
            .flat_map(|part| part.fields());
        let results = Vec::from_iter(fields.filter(is_result));
        results.iter().any(|own| own.name() == field.name()) && results.iter().all(is_repeated)
    }
}

fn is_deprecated(field: &FieldDescriptor) -> bool {
    let options = field.field_descriptor_proto().options.as_ref();
    options.is_some_and(|options| options.deprecated())
}
