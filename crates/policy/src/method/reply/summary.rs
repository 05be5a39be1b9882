//! Recognizes *summaries*: flags, counts and texts by which a reply reports that some of its
//! entries failed. It also finds the fields in which parts report those failures, so that the two
//! can be compared. The other modules of `reply` use this to build the reply's table.

use ferry_wire::{ErrorRule, Fails, StatusRule, Summary};
use prost_reflect::{FieldDescriptor, Kind};

use super::{
    parts::Parts,
    status_type::partial_codes,
    statuses,
    table::{Role, Rows, Split},
};
use crate::{
    method::descriptors::{Place, single},
    sections::RoleSource,
    vocabulary::{
        Name, is_outcome,
        loader::{self, is_failure_name},
    },
};

fn is_count(place: &Place) -> bool {
    place.is_integer() && loader::is_count(place.name())
}

/// Returns whether `place` is a flag or a count of failures, or a flag for success.
pub(super) fn is_flag_or_count(place: &Place) -> bool {
    (place.kind == Kind::Bool || is_count(place)) && statuses::guess_error(place).is_some()
}

fn counts_partial_failures(place: &Place) -> bool {
    is_flag_or_count(place) && (is_count(place) || loader::is_flag_about_some(place.name()))
}

/// Returns whether the error at `place` may be about only some of the entries.
pub(super) fn may_be_summary(place: &Place) -> bool {
    match &place.kind {
        // The text beside a flag or a count describes the same failures.
        Kind::String => {
            loader::is_text_about_some(place.name())
                || is_failure_name(place.name())
                    && place.siblings().iter().any(counts_partial_failures)
        }
        Kind::Message(_) => loader::is_message_about_some(place.name()),
        _ => counts_partial_failures(place),
    }
}

/// Returns whether `place` is a flag that is true on success. Such a flag is weak evidence, since a
/// server may never set it.
pub(super) fn is_success_flag(place: &Place, error: &ErrorRule) -> bool {
    place.kind == Kind::Bool && error.status.ok == [1]
}

/// Returns a summary that reads the field at `place` by the rule `error`.
pub(super) fn of(place: &Place, error: ErrorRule) -> Summary {
    Summary {
        error,
        is_count: is_count(place),
        fails_calls: true,
        refusals: Vec::new(),
        in_own_reply: None,
    }
}

/// Returns a variant of `error` that fails only on values such as `PARTIAL_FAILURE` of the enum at
/// `place`. Returns `None` if there are no such values.
pub(super) fn of_partial_codes(place: &Place, error: &ErrorRule) -> Option<ErrorRule> {
    let codes = place.kind.as_enum()?;
    let partial = partial_codes(codes);
    if partial.is_empty() {
        return None;
    }
    let mut error = error.clone();
    let ok = &mut error.status.ok;
    // A caller's reply gets the first `ok` value to show success, so move 0, the unset value, to
    // the end.
    ok.sort_by_key(|code| *code == 0);
    ok.extend(codes.values().map(|value| i64::from(value.number())));
    ok.retain(|code| !partial.contains(code));
    Some(error)
}

/// Returns the rules for the fields in which a part may report a *refusal*: a negative result that
/// is not an error, such as a declined payment.
pub(super) fn refusals(split: &Split) -> Vec<StatusRule> {
    given(split).children().iter().filter_map(refusal).collect()
}

/// Adds a [`Role::Refusal`] row for each field by which a part seems to report a refused write. A
/// legacy client's call then fails with UNKNOWN, since the server might have answered the single
/// form with an error.
pub(super) fn add_refused_writes(parts: &Parts, rows: &mut Rows) {
    let unapplied = |field: &Place| {
        let is_flag = field.kind == Kind::Bool && loader::is_applied_flag(field.name());
        is_flag.then(|| StatusRule {
            codes: vec![field.path()],
            ok: vec![1],
            ..StatusRule::default()
        })
    };
    let mut fields = parts.part.children();
    // Skip fields about duplicates: a write that the server recognizes as a retry is already
    // stored.
    fields.retain(|field| {
        !field.name().contains("duplicate") && !rows.is_explained(&parts.locate(field))
    });
    let refused = fields
        .iter()
        .filter_map(|field| Some((field, refusal(field)?)));
    let unapplied = fields
        .iter()
        .filter_map(|field| Some((field, unapplied(field)?)));
    for (field, mut rule) in refused.chain(unapplied) {
        rule.otherwise = Some(tonic::Code::Unknown.into());
        rows.add(parts.locate(field), Role::Refusal(rule), RoleSource::Name);
    }
}

/// Returns the rule that detects a refusal in `field`, if its name or its enum values suggest one.
fn refusal(field: &Place) -> Option<StatusRule> {
    let unless = |ok| StatusRule {
        codes: vec![field.path()],
        ok,
        ..StatusRule::default()
    };
    let by_text = |fails| StatusRule {
        at: field.path(),
        fails,
        ..StatusRule::default()
    };
    let name = Name::of(field.name());
    match &field.kind {
        Kind::Bool if name.is_refusal() => Some(unless(vec![0])),
        Kind::String if name.is_refusal() => Some(by_text(Fails::IfFilled)),
        Kind::String if is_outcome(field.name()) => Some(by_text(Fails::ByOutcome)),
        Kind::Enum(codes) => {
            // 0 is never a refusal: it is the value of an unset field, and the part may be a
            // placeholder.
            let (refused, others): (Vec<_>, Vec<_>) = codes
                .values()
                .partition(|value| value.number() != 0 && Name::of(value.name()).is_refusal());
            let ok = others.iter().map(|value| value.number().into());
            (!refused.is_empty()).then(|| unless(ok.collect()))
        }
        _ => None,
    }
}

/// Returns the value that callers get of a part: the field under `reply.unwrap`, or else the whole
/// part.
fn given(
    Split {
        parts, conversion, ..
    }: &Split,
) -> Place {
    let unwrap = conversion.unwrap.as_ref();
    let inner = unwrap.and_then(|(number, _)| parts.part.message()?.get_field(*number));
    inner.map_or_else(|| parts.part.clone(), |field| parts.part.child(&field))
}

/// Adds a [`Role::ShownError`] row for each field in which a caller can see that its entry failed.
/// If the parts have no such field and no status, but their list is named like a failure, each part
/// is itself the error.
pub(super) fn add_shown_errors(split: &Split, rows: &mut Rows) {
    let (given, parts) = (given(split), &split.parts);
    let fields = given.message().into_iter().flat_map(|own| own.fields());
    let is_readable =
        |field: &FieldDescriptor| single(field) || field.kind().as_message().is_some();
    for field in fields.filter(|field| !field.is_group() && is_readable(field)) {
        let place = given.child(&field);
        if let Some(rule) = statuses::in_field(&place).guess() {
            rows.add(
                parts.locate(&place),
                Role::ShownError(rule),
                statuses::guessed(&place),
            );
        }
    }
    let list = parts.name.value.rsplit('.').next().unwrap_or_default();
    if !rows.has_shown_errors() && !rows.has_part_statuses() && is_failure_name(list) {
        let rule = StatusRule {
            fails: Fails::IfPresent,
            ..StatusRule::default()
        };
        rows.add(parts.list.clone(), Role::ShownError(rule), RoleSource::Name);
    }
}
