//! Recognizes *suspects*: fields of a reply whose names or types look like a report of failure.
//!
//! A suspect decides nothing in a complete rule. It makes ferry ask about a field, or resend a
//! read. It also gives the *provisional reading* of a rule that has not named it: a stopped rule,
//! or one with `window.max_entries: 1`, still converts calls, and must not give OK for a failure.

use ferry_wire::{ErrorRule, Fails, StatusRule, Tallied};
use prost_reflect::Kind;

use super::{
    envelope::{fields_of, is_list, with_descendants},
    parts::Parts,
    status_type::Candidate,
    statuses::{self, in_field},
    table::{Role, Table},
    tallies,
    unnamed::{Unnamed, sums_up_failures},
};
use crate::{
    method::descriptors::{Place, single},
    sections::{GapKind, MatchFile, MethodFile, RoleSource},
    vocabulary::loader::{self, Counted},
};

/// Returns the outermost suspects among `field` and the fields within it.
pub(super) fn within(table: &Table, field: &Place) -> Vec<Place> {
    let mut suspects: Vec<Place> = Vec::new();
    for place in with_descendants(field) {
        // A nested status is about the call only if its name or the enclosing fields say so.
        // Otherwise it may be the state of some resource.
        let around = &place.steps[field.steps.len() - 1..place.steps.len() - 1];
        let is_of_call = loader::is_error_of_call(place.name())
            || around
                .iter()
                .all(|step| loader::describes_call(step.name()));
        let is_inner = suspects.iter().any(|outer| place.is_within(outer));
        if is_of_call && !is_inner && is_suspect(table, &place) {
            suspects.push(place);
        }
    }
    suspects
}

fn is_suspect(table: &Table, place: &Place) -> bool {
    if is_list(place) && !table.is_in_part(place) {
        // A list that is not beside the parts must also be named like statuses or failures. A status
        // in each element is not enough: Jina's `routes` have one.
        let is_named =
            loader::is_failure_name(place.name()) || loader::is_status_text(place.name());
        let list = statuses::guess_list(place, table.layout.holder());
        return list.is_some_and(|list| is_named || list.holder.is_none());
    }
    in_field(place).guess().is_some() || names_refusal(place)
}

/// Returns whether the name of `place`, or of one of its enum's values, suggests a negative result
/// such as a declined payment.
fn names_refusal(place: &Place) -> bool {
    match &place.kind {
        Kind::Bool | Kind::String => loader::is_refusal(place.name()),
        // 0 is never a refusal: it is the value of an unset field.
        Kind::Enum(codes) => codes
            .values()
            .any(|value| value.number() != 0 && loader::is_refusal(value.name())),
        _ => false,
    }
}

/// Returns whether `place` is a flag such as `applied`, or a text such as `outcome`. In the part of
/// a legacy write, it may show what the single form reported as an error.
pub(super) fn may_show_outcome(place: &Place) -> bool {
    match place.kind {
        Kind::Bool => loader::is_applied_flag(place.name()),
        Kind::String => loader::is_outcome(place.name()),
        _ => false,
    }
}

/// Returns the place of a whole part, if that may be its entry's status and no setting says what it
/// is. Such a part is a flag, an enum, or an element of a list that is named like failures.
pub(super) fn whole_part(table: &Table, file: &MethodFile) -> Option<Place> {
    let parts = &table.layout.split.as_ref()?.parts;
    let place = parts.locate(&parts.part);
    let is_suspect = matches!(place.kind, Kind::Bool | Kind::Enum(_))
        || loader::is_failure_name(parts.list.name());
    let is_named = file.form.reply.status.is_some()
        || table.rows.has_entry_statuses()
        || table.rows.reports_no_failure(&place);
    (is_suspect && !is_named).then_some(place)
}

/// Returns the [`whole_part`] of these `parts` as a possible status.
pub(super) fn part_as_status<'a>(parts: &'a Parts, file: &MethodFile) -> Candidate<'a> {
    let mut matching = file.form.reply.matching.iter();
    let is_by_position = matching.any(|by| matches!(by.value, MatchFile::Position));
    Candidate {
        place: &parts.part,
        name: parts.list.name(),
        only_if_failed: parts.part.message().is_some() && !is_by_position,
    }
}

/// Returns whether the suspect at `place` has a value that looks like a failure. An enum of states,
/// such as ACTIVE and CLOSED, has none.
pub(super) fn can_show_failure(place: &Place) -> bool {
    place.kind.as_enum().is_none_or(|codes| {
        let mut values = codes.values();
        in_field(place).is_error()
            || names_refusal(place)
            || values.any(|value| {
                loader::is_clear_failure(value.name()) || loader::is_success(value.name())
            })
    })
}

/// Returns which entries the number at `place` seems to count.
pub(super) fn counted(file: &MethodFile, place: &Place) -> Option<Tallied> {
    let [method, list] = [&file.selector, &file.batched_field]
        .map(|path| path.value.rsplit(['.', '/']).next().unwrap_or_default());
    let counted =
        loader::counted(place.name(), method, list).filter(|_| tallies::can_count(place))?;
    Some(match counted {
        Counted::All => Tallied::Processed,
        Counted::Successes => Tallied::Stored,
        Counted::Failures => Tallied::Failed,
    })
}

/// Adds the rows for the suspects that callers get and judge themselves. They fail no call.
pub(super) fn add_shown(table: &mut Table, file: &MethodFile) {
    let Some(split) = &table.layout.split else {
        return;
    };
    let (parts, mut shown) = (&split.parts, Vec::new());
    let has_statuses = table.rows.has_part_statuses();
    for place in fields_of(&split.given()) {
        let located = parts.locate(&place);
        let Some(rule) = guess_in_part(&place) else {
            continue;
        };
        // A scalar must be named like an error, since one such as `status` may just hold a record's
        // state.
        let is_error = place.message().is_some() || in_field(&place).is_error();
        if is_error
            && file.form.call.is_none()
            && !has_statuses
            && !table.rows.reports_no_failure(&located)
        {
            shown.push((located.clone(), Role::PassedError(rule.clone())));
        }
        // `no_failure` also lists a refusal that a direct call returns with OK. Any other field in
        // that list must not count as a failure, or it could hide one from `reply.counts`.
        let may_mark_refusal = if file.form.read.is_some() {
            is_error
        } else {
            file.form.reply.is_independent && !table.rows.has_entry_statuses()
        };
        if may_mark_refusal || !table.rows.reports_no_failure(&located) {
            shown.push((located, Role::ShownError(rule)));
        }
    }
    if shown.is_empty() && !has_statuses && loader::is_failure_name(parts.list.name()) {
        let rule = StatusRule {
            fails: Fails::IfPresent,
            ..StatusRule::default()
        };
        shown.push((parts.list.clone(), Role::ShownError(rule)));
    }
    if file.form.read.is_some() {
        shown.extend(copied_errors(table));
    }
    for (place, role) in shown {
        table.rows.add(place, role, RoleSource::Name);
    }
}

/// Returns a row for each error that `reply.fill` or `reply.replicate` would copy to all readers,
/// although one entry may have caused it. Such a batch is bisected.
fn copied_errors(table: &Table) -> Vec<(Place, Role)> {
    let envelope = table.layout.envelope();
    let suspects = envelope.iter().flat_map(|field| within(table, field));
    let copied = |place: Place| {
        let mut rows = table.rows.iter().filter(|row| place.is_within(&row.place));
        let is_explained = rows.any(|row| {
            // A shared header may still hold an error about one entry.
            matches!(row.role, Role::Shared) && row.place == place
                || matches!(
                    row.role,
                    Role::NoFailure | Role::Tally(_) | Role::Required(_)
                )
                || row.role.is_outer_status()
        });
        if is_explained || !table.layout.gives(&place) {
            return None;
        }
        let error = ErrorRule {
            is_copied: true,
            is_shared: true,
            ..statuses::guess_clear_error(&place)?
        };
        Some((place, Role::BatchError(error)))
    };
    suspects.filter_map(copied).collect()
}

/// Returns the rule that reads the part's field at `place`, if that looks like a status. A list of
/// errors is read like one error: on the wire, its elements look like the pieces of a single
/// message.
fn guess_in_part(place: &Place) -> Option<StatusRule> {
    let field = place.steps.last()?;
    let is_readable = !field.is_group() && (single(field) || place.message().is_some());
    in_field(place).guess().filter(|_| is_readable)
}

/// Adds the rows by which the `unnamed` fields fail a converted call.
pub(super) fn add_provisional(table: &mut Table, file: &MethodFile, unnamed: &[Unnamed]) {
    let mut counts = Vec::new();
    let is_in_part = |field: &&Unnamed| table.is_in_part(&field.place);
    let (in_parts, outside): (Vec<_>, Vec<_>) = unnamed.iter().partition(is_in_part);
    for field in in_parts {
        let converts = file.converts_legacy_calls() && file.form.reply.status.is_none();
        if field.kind == GapKind::DroppedField || converts {
            let rule = match &table.layout.split {
                Some(split) if table.is_whole_part(&field.place) => {
                    part_as_status(&split.parts, file).guess()
                }
                _ => guess_in_part(&table.in_element(&field.place)),
            };
            table.rows.add_guess(&field.place, rule.map(Role::Status));
        }
    }
    let has_parts = table.layout.split.is_some();
    // A client of `lift.from` expects another reply, so it would not see a field that it gets.
    let is_hidden =
        |table: &Table, place: &Place| file.converts_legacy_calls() || !table.layout.gives(place);
    let suspects = outside.iter().flat_map(|field| &field.suspects);
    let (lists, others): (Vec<_>, Vec<_>) = suspects.partition(|place| is_list(place));
    for place in lists {
        let role = if has_parts {
            statuses::guess_list(place, table.layout.holder()).map(Role::StatusList)
        } else {
            is_hidden(table, place).then(|| Role::BatchError(statuses::error_if_listed(place)))
        };
        table.rows.add_guess(place, role);
    }
    let is_beside_parts =
        |role: &Role| matches!(role, Role::StatusList(list) if list.holder.is_none());
    // With a status for each entry, a flag or a count outside the parts may only sum those up.
    if table.rows.has_part_statuses() || table.rows.has(is_beside_parts) {
        return;
    }
    for place in others {
        if !is_hidden(table, place) {
            continue;
        }
        // A nested code may be the state of a cache, for example, so only its clear failures count.
        let error = if place.steps.len() == 1 || place.kind == Kind::String {
            statuses::guess_error(place)
        } else {
            statuses::guess_clear_error(place)
        };
        table.rows.add_guess(place, error.map(Role::BatchError));
        // A status may leave its code at 0, and only count its failures.
        let inner = with_descendants(place).into_iter().skip(1);
        for sum in inner.filter(sums_up_failures) {
            let error = statuses::guess_clear_error(&sum);
            table.rows.add_guess(&sum, error.map(Role::BatchError));
        }
    }
    for field in outside
        .into_iter()
        .filter(|field| !has_parts && field.kind == GapKind::DroppedField)
    {
        counts.extend(counted(file, &field.place).map(|of| (&field.place, of)));
    }
    // Several counts of successes, such as `created` and `updated`, may add up to the entries.
    if counts
        .iter()
        .filter(|(_, of)| *of == Tallied::Stored)
        .count()
        > 1
    {
        counts.retain(|(_, of)| *of != Tallied::Stored);
    }
    for (place, of) in counts {
        let tally = tallies::tally(file, &table.layout, place, of);
        table.rows.add_guess(place, Some(Role::Tally(tally)));
    }
}
