//! Resolves `reply.no_failure`: the fields that ferry must not take for a status.

use super::{
    accounts::deciding,
    table::{Role, Rows, Table},
};
use crate::{
    method::descriptors::{Place, field},
    sections::{MethodFile, RoleSource},
    yaml::Found,
};

/// Adds the listed fields of `reply`. Returns the paths that it lacks, each with the reason. Those are
/// no errors, since the policy has to fit the releases before and after a field.
pub(super) fn classify(file: &MethodFile, reply: &Place, rows: &mut Rows) -> Vec<String> {
    let listed = &file.form.reply.no_failure;
    rows.has_no_failure = listed.is_some();
    let mut unknown = Vec::new();
    for path in listed.iter().flatten() {
        match locate(reply, &path.value) {
            Ok(place) => rows.add(place, Role::NoFailure, RoleSource::Policy),
            Err(why) => unknown.push(format!("reply.no_failure: {}: {why}", path.value)),
        }
    }
    unknown
}

/// The field of `reply` at this dotted `path`, or why it has none.
pub(super) fn locate(reply: &Place, path: &str) -> Result<Place, String> {
    path.split('.').try_fold(reply.clone(), |outer, step| {
        let message = outer
            .message()
            .ok_or_else(|| format!("{} has no fields", outer.name()))?;
        field(message, step).map(|field| outer.child(&field))
    })
}

/// Refuses a listed field by which another setting fails calls.
pub(super) fn check(file: &MethodFile, table: &Table, found: &mut Found) -> Option<()> {
    let written = table.rows.iter().filter(|row| row.source.is_written());
    let read = Vec::from_iter(
        written
            .flat_map(|row| deciding(table, row))
            .map(|place| place.path().name),
    );
    let mut listed = file.form.reply.no_failure.iter().flatten();
    let Some(path) = listed.find(|path| read.contains(&path.value)) else {
        return Some(());
    };
    let what =
        "fails calls under status_field, errors or require; keep it in one of the two places";
    path.fault(format_args!("{}.reply.no_failure", file.path), what, found)
}
