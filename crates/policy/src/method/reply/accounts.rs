//! Finds which fields of a reply are accounted for, and which are overlooked. The warnings and the
//! lines of `ferry check -v` are derived from this.
//!
//! A field is *accounted for* if the policy or a standard type says what each of its values means.
//! A field of a write's reply is *overlooked* if no caller gets it, ferry does not read it, and
//! nothing accounts for it.

use ferry_wire::{Fails, Missing, Path, StatusRule};

use super::{
    envelope::fields_of,
    status_type::is_rpc_status,
    table::{Role, Row, Table},
};
use crate::{
    method::descriptors::Place,
    sections::{MethodFile, RoleSource},
};

/// Returns the status rule by which `row` fails calls, and the place from which that rule's paths
/// start.
fn status<'t>(table: &'t Table, row: &'t Row) -> Option<(&'t StatusRule, &'t Place)> {
    match &row.role {
        Role::BatchError(error) => Some((&error.status, &table.layout.reply)),
        Role::StatusList(list) => Some((&list.status, &row.place)),
        role => Some((
            role.entry_status()?,
            &table.layout.split.as_ref()?.parts.list,
        )),
    }
}

/// Returns the place that `path` leads to, starting at `from`.
pub(super) fn follow(from: &Place, path: &Path) -> Option<Place> {
    path.steps.iter().try_fold(from.clone(), |outer, step| {
        Some(outer.child(&outer.message()?.get_field(step.number)?))
    })
}

/// Returns the fields whose values decide whether `row` fails a call.
pub(super) fn deciding(table: &Table, row: &Row) -> Vec<Place> {
    if let Role::Required(_) = row.role {
        return vec![row.place.clone()];
    }
    let Some((rule, root)) = status(table, row) else {
        return Vec::new();
    };
    let Some(holder) = follow(root, &rule.at) else {
        return Vec::new();
    };
    let mut places = Vec::from_iter(rule.codes.iter().filter_map(|code| follow(&holder, code)));
    if rule.fails != Fails::ByCode {
        places.push(row.place.clone());
    }
    places
}

/// Returns the field with the error message for the failures that `row` reports.
pub(super) fn text(table: &Table, row: &Row) -> Option<Place> {
    let (rule, root) = status(table, row)?;
    follow(&follow(root, &rule.at)?, rule.message.as_ref()?)
}

/// Returns the fields that `row` accounts for.
pub(super) fn accounted_by(table: &Table, row: &Row) -> Vec<Place> {
    let whole = vec![row.place.clone()];
    let is_known = matches!(row.source, RoleSource::Policy | RoleSource::StandardType);
    match &row.role {
        Role::NoFailure | Role::Tally(_) | Role::Required(_) | Role::CallId | Role::Columns => {
            whole
        }
        Role::Dropped if row.source == RoleSource::Policy => whole,
        Role::ShownError(_) | Role::PassedError(_) if is_known => whole,
        Role::Alternative if table.layout.missing != Some(Missing::Empty) => whole,
        _ if !is_known => Vec::new(),
        _ => {
            let holder = status(table, row).and_then(|(rule, root)| follow(root, &rule.at));
            let standard = holder.filter(is_rpc_status);
            deciding(table, row)
                .into_iter()
                .chain(text(table, row))
                .chain(standard)
                .collect()
        }
    }
}

/// Returns the overlooked fields of a write's reply. Timestamps and durations outside the parts are
/// exempt.
pub(super) fn overlooked(table: &Table, file: &MethodFile) -> Vec<Place> {
    if file.form.read.is_some() {
        return Vec::new();
    }
    let mut heeded = Vec::new();
    for row in table.rows.iter() {
        heeded.extend(accounted_by(table, row));
        heeded.extend(deciding(table, row));
        heeded.extend(text(table, row));
        let is_heeded = match &row.role {
            // A suspect field already has a warning of its own.
            Role::Key | Role::Count(_) | Role::Suspect => true,
            Role::Summary { summary, .. } => summary.fails_calls,
            // The fields inside a status only describe its failure, unless that status is the whole
            // part.
            _ => status(table, row).is_some() && !is_whole_part(table, &row.place),
        };
        heeded.extend(is_heeded.then(|| row.place.clone()));
    }
    let dropped = table
        .rows
        .iter()
        .filter(|row| matches!(row.role, Role::Dropped));
    let mut rest = Vec::from_iter(dropped.rev().map(|row| row.place.clone()));
    let mut overlooked = Vec::new();
    while let Some(place) = rest.pop() {
        if heeded.iter().any(|outer| place.is_within(outer))
            || is_time(&place) && !table.is_in_part(&place)
        {
            continue;
        }
        if heeded.iter().any(|inner| inner.is_within(&place)) {
            rest.extend(fields_of(&place).into_iter().rev());
        } else {
            overlooked.push(place);
        }
    }
    overlooked
}

fn is_whole_part(table: &Table, place: &Place) -> bool {
    let mut splits = table.layout.split.iter();
    splits.any(|split| split.parts.locate(&split.parts.part) == *place)
}

fn is_time(place: &Place) -> bool {
    let name = place.message().map(|message| message.full_name());
    matches!(
        name,
        Some("google.protobuf.Timestamp" | "google.protobuf.Duration")
    )
}
