//! Decides which fields ferry removes from a reply without parts, if callers decode their copy as
//! another type. `classify.rs` uses this for a rule with `call`.

use ferry_wire::Count;
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    fit::Fit,
    table::{Role, Rows},
};
use crate::{
    method::{
        descriptors::{Place, is_choice, same, single},
        request::form::Form,
    },
    sections::{ReplyFile, RoleSource},
    vocabulary::loader::{self, Counted},
};

/// Adds rows for the removed fields, and returns their numbers. These are the fields under
/// `reply.drop`, `reply.no_failure` or `reply.counts`, and any timestamps, durations, log positions
/// and counts. A field that fits the reply of `method` is kept.
pub(super) fn classify(
    file: &ReplyFile,
    method: &MethodDescriptor,
    form: &Form,
    rows: &mut Rows,
) -> Vec<u32> {
    let (reply, own) = (form.target.output(), method.output());
    if same(&reply, &own) {
        return Vec::new();
    }
    let root = Place::root(Kind::Message(reply.clone()));
    // An unknown name is not an error, because the policy must also fit releases that lack the
    // field.
    let written = file.drop.iter().filter_map(|name| {
        let named = reply.get_field_by_name(&name.value);
        named.map_or_else(|| name.value.parse().ok(), |field| Some(field.number()))
    });
    let harmless = reply
        .fields()
        .filter(|field| rows.reports_no_failure(&root.child(field)));
    let written = written.chain(harmless.map(|field| field.number()));
    let mut removed = Vec::from_iter(written.filter(|number| {
        let field = reply.get_field(*number);
        field.is_none_or(|field| Fit::number(&field, &own) != Some(*number))
    }));

    let mut counts = Vec::new();
    for field in reply.fields() {
        if removed.contains(&field.number()) {
            rows.add(root.child(&field), Role::Dropped, RoleSource::Policy);
            continue;
        }
        if own.get_field_by_name(field.name()).is_some() || !single(&field) || is_choice(&field) {
            continue;
        }
        match loader::counted(field.name(), method.name(), form.batched.name()) {
            Some(counted) if can_count(&field.kind()) => counts.push((field, counted)),
            _ if is_time_or_position(&field) => {
                let source = if field.kind().as_message().is_some() {
                    RoleSource::StandardType
                } else {
                    RoleSource::Name
                };
                removed.push(field.number());
                rows.add(root.child(&field), Role::Dropped, source);
            }
            _ => {}
        }
    }
    // With several counts of successes, such as `created` and `updated`, it is unknown whether they
    // add up to the entries or each count all. Check none of them.
    let of_successes = counts
        .iter()
        .filter(|(_, counted)| *counted == Counted::Successes);
    if of_successes.count() > 1 {
        counts.retain(|(_, counted)| *counted != Counted::Successes);
    }
    for (field, counted) in counts {
        let releases = file.in_releases.iter();
        let mut declared = Vec::from_iter(releases.map(|reply| reply.get_field(field.number())));
        declared.push(Some(field.clone()));
        let count = Count {
            at: root.child(&field).path(),
            is_of_failures: counted == Counted::Failures,
            may_be_absent: field.supports_presence() || declared.contains(&None),
            omits_zero: declared
                .iter()
                .flatten()
                .any(|own| !own.supports_presence()),
        };
        removed.push(field.number());
        rows.add(root.child(&field), Role::Count(count), RoleSource::Name);
        rows.add(root.child(&field), Role::Dropped, RoleSource::Name);
    }
    removed
}

/// Returns whether a plan can read `kind` as a count: an integer that is not zigzag-encoded.
pub(super) const fn can_count(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Int32
            | Kind::Int64
            | Kind::Uint32
            | Kind::Uint64
            | Kind::Fixed32
            | Kind::Fixed64
            | Kind::Sfixed32
            | Kind::Sfixed64
    )
}

fn is_time_or_position(field: &FieldDescriptor) -> bool {
    !loader::may_report_failure(field.name())
        && match field.kind() {
            Kind::Bool | Kind::Enum(_) | Kind::String | Kind::Bytes => false,
            Kind::Message(message) => matches!(
                message.full_name(),
                "google.protobuf.Timestamp" | "google.protobuf.Duration"
            ),
            kind => {
                let has_64_bits = matches!(
                    kind,
                    Kind::Int64 | Kind::Uint64 | Kind::Sint64 | Kind::Fixed64 | Kind::Sfixed64
                );
                loader::is_time_or_position(field.name(), has_64_bits)
            }
        }
}
