//! Resolves `lift`, which turns the fields of a request for one item into an entry. Without `call`,
//! that request is an older single form of the same method. With `call`, it is the caller's
//! request, and the entry belongs to another method.
//!
//! If both forms use the same method, nothing on the wire says which form a message has. A
//! top-level field that is in both forms must therefore mean the same in both, and a field that is
//! in only one must distinguish them. Also, each field of the single form must end up where the
//! upstream reads it. Otherwise a caller would get OK for a value that was not written.

use ferry_wire::{Lift, LiftedField};
use prost_reflect::{Cardinality, FieldDescriptor, MessageDescriptor};

use super::share::may_lack;
use crate::{
    method::descriptors::{
        Descriptors,
        fields::{alike, field, is_choice, kind, other_default, unlike},
        same,
    },
    sections::LiftFile,
    yaml::{At, Found, Position},
};

/// A rule's single form, with the context that is needed to check its `lift`.
pub(crate) struct Single<'a> {
    path: &'a str,
    file: &'a LiftFile,
    request: &'a MessageDescriptor,
    /// Whether the rule has `call`, so that entries go to another method.
    calls_another: bool,
    /// The type of the single form: the message under `lift.from`, or else `request`.
    message: MessageDescriptor,
    /// The `discriminator_fields`. They keep calls apart, and so stay outside the entries.
    stays: &'a [At<String>],
}

impl<'a> Single<'a> {
    /// Resolves the single form: the message under `lift.from`, or else the method's own `request`.
    pub(crate) fn of(
        (path, file): (&'a str, &'a LiftFile),
        request: &'a MessageDescriptor,
        stays: &'a [At<String>],
        calls_another: bool,
        descriptors: &Descriptors,
        found: &mut Found,
    ) -> Option<Self> {
        let single = |message| Self {
            path,
            file,
            request,
            calls_another,
            message,
            stays,
        };
        let Some(from) = &file.from else {
            let mut fields = file.fields.iter();
            if calls_another || fields.any(|(from, _)| field(request, &from.value).is_ok()) {
                return Some(single(request.clone()));
            }
            let what = "is missing; name the message of the single form";
            return found.add(file.at, format!("{path}.lift.from: {what}"));
        };
        match descriptors.message(&from.value, request.package_name()) {
            Ok(message) if calls_another && !same(&message, request) => {
                let what = format!("callers send {}; leave from out", request.full_name());
                from.fault(format_args!("{path}.lift.from"), what, found)
            }
            Ok(message) => Some(single(message)),
            Err(why) => from.fault(format_args!("{path}.lift.from"), why, found),
        }
    }

    /// Returns the position at which errors about the whole single form are reported.
    fn at(&self) -> Position {
        self.file.from.as_ref().map_or(self.file.at, |from| from.at)
    }

    /// Resolves a `lift` in which one field of the single form is a whole entry of `batched`.
    pub(crate) fn value(&self, batched: &FieldDescriptor, found: &mut Found) -> Option<Lift> {
        let (path, list, of) = (self.path, batched.name(), kind(batched));
        let of = of.trim_start_matches("repeated ");
        let [(from, to)] = &self.file.fields[..] else {
            let what = format!("must be one field, since an entry of {list} is {of}");
            return found.add(self.at(), format!("{path}.lift.fields: {what}"));
        };
        let path = format!("{path}.lift.fields.{}", from.value);
        let one = match field(&self.message, &from.value) {
            Ok(one) => one,
            Err(why) => return found.add(from.at, format!("{path}: {why}")),
        };
        if to.value != list {
            let what = format!("must be {list}, of which it is an entry");
            return to.fault(path, what, found);
        }
        if kind(&one) != of {
            let what = format!("is {}, an entry of {list} is {of}", kind(&one));
            return found.add(from.at, format!("{path}: {what}; both must be the same"));
        }
        if is_choice(&one) && !self.calls_another {
            let what = "is in a oneof, whose other members could replace it; leave lift out";
            return found.add(from.at, format!("{path}: {what}"));
        }
        let lifted = LiftedField {
            from: one.number(),
            name: one.name().into(),
            to: batched.number(),
        };
        self.complete(vec![lifted], None, found)
    }

    /// Resolves a `lift` in which fields of the single form become fields of an `entry`. It must
    /// fill all `needed` fields, without which no entry is valid.
    pub(crate) fn lifted(
        &self,
        entry: &MessageDescriptor,
        needed: impl Iterator<Item = FieldDescriptor>,
        found: &mut Found,
    ) -> Option<Lift> {
        let mut lifted: Vec<LiftedField> = Vec::with_capacity(self.file.fields.len());
        for (from, to) in &self.file.fields {
            let mut fault = |at, what: &str| {
                let path = self.path;
                found.add::<()>(at, format!("{path}.lift.fields.{}: {what}", from.value))
            };
            let (one, other) = match (field(&self.message, &from.value), field(entry, &to.value)) {
                (Ok(one), Ok(other)) => (one, other),
                (Err(why), _) => {
                    fault(from.at, &why);
                    continue;
                }
                (_, Err(why)) => {
                    fault(to.at, &format!("{}: {why}", to.value));
                    continue;
                }
            };
            let lacks = || may_lack(&one, &other).filter(|_| self.calls_another);
            if let Some(why) = unlike(&one, &other).or_else(lacks) {
                fault(to.at, &why);
            } else if lifted.iter().any(|held| held.to == other.number()) {
                let what = format!("{}: is filled by two fields; keep one of them", to.value);
                fault(to.at, &what);
            } else {
                lifted.push(LiftedField {
                    from: one.number(),
                    name: one.name().into(),
                    to: other.number(),
                });
            }
        }
        if lifted.len() < self.file.fields.len() {
            return None;
        }
        for field in needed {
            if !lifted.iter().any(|lifted| lifted.to == field.number()) {
                let what = format!(
                    "must fill {}, which is a key or required; add it",
                    field.name()
                );
                let path = self.path;
                return found.add(self.at(), format!("{path}.lift.fields: {what}"));
            }
        }
        self.complete(lifted, Some(entry), found)
    }

    /// Returns the [`Lift`] of these `fields`, after checking that no other field of the single
    /// form is misread or lost.
    fn complete(
        &self,
        fields: Vec<LiftedField>,
        entry: Option<&MessageDescriptor>,
        found: &mut Found,
    ) -> Option<Lift> {
        if let Some(why) = self.contradicts(&fields) {
            let name = self.file.from.as_ref().map_or("", |from| &from.value);
            return found.add(self.at(), format!("{}.lift.from: {name}: {why}", self.path));
        }
        if let Some(lost) = self.loses(&fields, entry) {
            return found.add(self.at(), format!("{}.lift.fields: {lost}", self.path));
        }
        Some(Lift {
            from: self.message.full_name().into(),
            fields,
        })
    }

    /// Returns an error message for the first field that is not `lifted`, and that the upstream
    /// might therefore not read. Either the batch form lacks the field, or the entry has a field of
    /// the same name that `lift` leaves empty.
    fn loses(&self, lifted: &[LiftedField], entry: Option<&MessageDescriptor>) -> Option<String> {
        if self.calls_another {
            return None; // A call that sets such a field is sent unchanged to its own method.
        }
        let is_part = same(&self.message, self.request);
        let stays = |name: &str| self.stays.iter().any(|field| field.value == name);
        self.message.fields().find_map(|one| {
            let name = one.name();
            if lifted.iter().any(|held| held.from == one.number()) {
                return None;
            }
            match is_part {
                true => {
                    let own = entry?.get_field_by_name(name).filter(|_| !stays(name))?;
                    Some(format!(
                        "must fill {}, or the upstream may not read the caller's {name}; add it, \
                         or list {name} under discriminator_fields if it applies to all entries",
                        own.full_name(),
                    ))
                }
                false if self.request.get_field(one.number()).is_some() => None,
                false => Some(format!(
                    "must have {name}, or it would be lost: {} has no such field; add it",
                    self.request.full_name()
                )),
            }
        })
    }

    /// Returns why the fields that are not `lifted` do not fit the batch form, or `None` if they
    /// do. Either a field number has different meanings in the two forms, or the single form lacks
    /// a required field.
    fn contradicts(&self, lifted: &[LiftedField]) -> Option<String> {
        if same(&self.message, self.request) {
            return None;
        }
        let stays = |field: &FieldDescriptor| lifted.iter().all(|held| held.from != field.number());
        let misread = |one: FieldDescriptor| {
            let other = self.request.get_field(one.number())?;
            if other.name() == one.name() && alike(&other, &one) {
                return other_default(&one, &other);
            }
            Some(format!(
                "its {} is read as {}, which has the same number; the two forms cannot share a path",
                one.name(),
                other.full_name(),
            ))
        };
        if let Some(why) = self.message.fields().filter(stays).find_map(misread) {
            return Some(why);
        }
        let lacks = |field: &FieldDescriptor| {
            field.cardinality() == Cardinality::Required
                && self.message.get_field(field.number()).is_none()
        };
        let lacking = self.request.fields().find(lacks)?;
        let name = lacking.full_name();
        Some(format!("has no {name}, which is required"))
    }
}
