//! Reduces the [`Table`] of a reply to one line for each field, for `ferry check -v` and
//! `ferry verify`.

use std::collections::BTreeMap;

use super::{
    accounts::{deciding, text},
    status_type::is_rpc_status,
    table::{Role, Row, Table},
    unnamed::Unnamed,
};
use crate::{
    method::descriptors::{Place, fields},
    sections::{FieldRole, ReplyField, RoleSource},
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
                decides: None,
            });
        if role < line.role {
            line.role = role;
            line.source = source;
        }
        line
    }
}

pub(super) fn of(table: &Table, unnamed: &[Unnamed]) -> Vec<ReplyField> {
    let mut lines = Lines {
        table,
        by_numbers: BTreeMap::new(),
    };
    for row in table.rows.iter() {
        lines.with_role(&row.place, role_of(row), row.source);
    }
    for row in table.rows.iter() {
        // The fields of a standard status need no lines of their own.
        let is_listed = |place: &&Place| **place == row.place || !is_rpc_status(&row.place);
        let role = |place: &Place| {
            if *place == row.place {
                role_of(row)
            } else {
                FieldRole::StatusDetail
            }
        };
        let is_stated = row.names_field() && row.source != RoleSource::PolicyAndName;
        let is_covered =
            |place: &Place| is_stated && unnamed.iter().all(|field| !place.is_within(&field.place));
        for place in deciding(table, row).iter().filter(is_listed) {
            let line = lines.with_role(place, role(place), row.source);
            line.decides.get_or_insert_with(|| row.place.path().name);
            line.is_accounted_for |= is_covered(place);
        }
        for place in text(table, row).iter().filter(is_listed) {
            lines
                .with_role(place, role(place), row.source)
                .is_accounted_for |= is_covered(place);
        }
        // A status of the service's own type accounts only for its code and its text.
        let is_whole = !row.role.is_status() || is_rpc_status(&row.place);
        if is_whole
            && !matches!(
                row.role,
                Role::Key | Role::Shared | Role::Filled | Role::LegacyPart(_)
            )
        {
            lines
                .with_role(&row.place, role_of(row), row.source)
                .is_accounted_for |= is_stated;
        }
    }
    for field in unnamed {
        let is_passed_on = table.is_passed_on(&field.place);
        let role = if is_passed_on {
            FieldRole::PassedOn
        } else {
            FieldRole::Dropped
        };
        lines.with_role(&field.place, role, RoleSource::Descriptors);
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
        Role::Status(_) => FieldRole::Status,
        Role::StatusDetail => FieldRole::StatusDetail,
        Role::StatusList(_) => FieldRole::StatusList,
        Role::Alternative => FieldRole::Alternative,
        Role::ShownError(_) | Role::PassedError(_) | Role::PartialSuccess => FieldRole::ShownError,
        Role::BatchError(_) => FieldRole::BatchError,
        Role::Shared | Role::Filled => FieldRole::Shared,
        Role::Required(_) => FieldRole::Required,
        Role::Tally(_) => FieldRole::Count,
        Role::More(_) | Role::Unexplained(_) => FieldRole::More,
    }
}
