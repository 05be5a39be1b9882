//! Finds the fields that a status in the [`Table`] of a reply reads.

use ferry_wire::{Fails, Path, StatusRule};

use super::table::{Role, Row, Table};
use crate::method::descriptors::Place;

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
    if rule.fails != Fails::ByCode || !rule.ok_texts.is_empty() {
        places.push(row.place.clone());
    }
    places
}

/// Returns the field with the error message for the failures that `row` reports.
pub(super) fn text(table: &Table, row: &Row) -> Option<Place> {
    let (rule, root) = status(table, row)?;
    follow(&follow(root, &rule.at)?, rule.message.as_ref()?)
}
