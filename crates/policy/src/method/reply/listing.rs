//! Reduces the table of a reply to one line for each field, for `ferry check -v` and `ferry verify`.

use super::table::{Role, Row, Table};
use crate::{
    method::descriptors::Place,
    sections::{FieldRole, ReplyField},
};

pub(super) fn of(table: &Table) -> Vec<ReplyField> {
    let mut rows = Vec::from_iter(table.rows.iter());
    // In the order of the descriptors, and each field's weightiest role first.
    rows.sort_by_cached_key(|row| {
        (
            Vec::from_iter(row.place.steps.iter().map(|step| step.number())),
            role_of(row),
        )
    });
    rows.dedup_by(|later, first| later.place == first.place);
    let field = |row: &&Row| ReplyField {
        path: row.place.path().name,
        role: role_of(row),
        source: row.source,
        is_passed_on: is_passed_on(table, &row.place),
    };
    rows.iter().map(field).collect()
}

fn is_passed_on(table: &Table, place: &Place) -> bool {
    !table
        .rows
        .iter()
        .any(|row| matches!(row.role, Role::Dropped) && place.is_within(&row.place))
}

const fn role_of(row: &Row) -> FieldRole {
    match row.role {
        Role::Parts => FieldRole::Parts,
        Role::Columns => FieldRole::Columns,
        Role::PassedOn => FieldRole::PassedOn,
        Role::Dropped => FieldRole::Dropped,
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
        Role::Count(_) => FieldRole::Count,
        Role::Suspect => FieldRole::Suspect,
        Role::More(_) | Role::Unexplained(_) => FieldRole::More,
    }
}
