//! Reduces the [`Table`] of a reply to one line for each field, for `ferry check -v` and
//! `ferry verify`.

use std::collections::BTreeMap;

use super::{
    accounts::{accounted_by, deciding, overlooked, text},
    table::{Role, Row, Table},
};
use crate::{
    method::descriptors::{Place, fields},
    sections::{FieldRole, MethodFile, ReplyField, RoleSource},
};

/// The lines collected so far, ordered by their paths of field numbers.
struct Lines<'a> {
    table: &'a Table,
    by_numbers: BTreeMap<Vec<u32>, ReplyField>,
}

impl Lines<'_> {
    /// Returns the line of the field at `place`, creating it if necessary. The line takes `role`,
    /// unless it already has one that comes earlier in `FieldRole`.
    fn with_role(&mut self, place: &Place, role: FieldRole, source: RoleSource) -> &mut ReplyField {
        let line = self
            .by_numbers
            .entry(fields::numbers(&place.steps))
            .or_insert_with(|| ReplyField {
                path: place.path().name,
                role,
                source,
                is_passed_on: self.table.is_passed_on(place),
                is_accounted_for: false,
                is_overlooked: false,
                decides: None,
            });
        if role < line.role {
            line.role = role;
            line.source = source;
        }
        line
    }
}

pub(super) fn of(table: &Table, file: &MethodFile) -> Vec<ReplyField> {
    let mut lines = Lines {
        table,
        by_numbers: BTreeMap::new(),
    };
    for row in table.rows.iter() {
        lines.with_role(&row.place, role_of(row), row.source);
    }
    for row in table.rows.iter() {
        let accounted = accounted_by(table, row);
        // If a status is accounted for as a whole, its fields need no lines of their own.
        let is_inner = |place: &Place| {
            accounted
                .iter()
                .any(|outer| outer != place && place.is_within(outer))
        };
        let detail = |place: &Place| {
            if *place == row.place {
                role_of(row)
            } else {
                FieldRole::StatusDetail
            }
        };
        for place in deciding(table, row).iter().filter(|place| !is_inner(place)) {
            let line = lines.with_role(place, detail(place), row.source);
            line.decides.get_or_insert_with(|| row.place.path().name);
        }
        for place in text(table, row).iter().filter(|place| !is_inner(place)) {
            lines.with_role(place, detail(place), row.source);
        }
        for place in accounted.iter().filter(|place| !is_inner(place)) {
            lines
                .with_role(place, detail(place), row.source)
                .is_accounted_for = true;
        }
    }
    for place in overlooked(table, file) {
        lines
            .with_role(&place, FieldRole::Dropped, RoleSource::Descriptors)
            .is_overlooked = true;
    }
    lines.by_numbers.into_values().collect()
}

const fn role_of(row: &Row) -> FieldRole {
    match row.role {
        Role::Parts => FieldRole::Parts,
        Role::Columns => FieldRole::Columns,
        Role::PassedOn => FieldRole::PassedOn,
        Role::Dropped => FieldRole::Dropped,
        Role::NoFailure => FieldRole::NoFailure,
        Role::Key => FieldRole::Key,
        Role::CallId => FieldRole::CallId,
        Role::LegacyPart(_) => FieldRole::LegacyPart,
        Role::OldAnswer { .. } => FieldRole::OldAnswer,
        Role::Status(_) | Role::ErrorText(_) | Role::Refusal(_) => FieldRole::Status,
        Role::StatusDetail => FieldRole::StatusDetail,
        Role::StatusList(_) => FieldRole::StatusList,
        Role::Alternative => FieldRole::Alternative,
        Role::ShownError(_) | Role::PassedError(_) | Role::PartialSuccess => FieldRole::ShownError,
        Role::BatchError(_) => FieldRole::BatchError,
        Role::Summary { .. } => FieldRole::Summary,
        Role::Required(_) => FieldRole::Required,
        Role::Count(_) | Role::Tally(_) => FieldRole::Count,
        Role::Suspect => FieldRole::Suspect,
        Role::More(_) | Role::Unexplained(_) => FieldRole::More,
    }
}
