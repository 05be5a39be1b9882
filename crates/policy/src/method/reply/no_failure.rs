//! Resolves `reply.no_failure` for `classify.rs`. That setting lists the fields that ferry must not
//! take for a status.

use super::{
    accounts::deciding,
    table::{Role, Rows, Table},
};
use crate::{
    method::descriptors::{Place, field},
    sections::{MethodFile, RoleSource},
    yaml::Found,
};

/// Adds rows for the listed fields of `reply`. Returns a warning for each path that the reply
/// lacks. Such a path is not an error, because the policy must fit releases both with and without
/// the field.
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

/// Returns the field of `reply` at the dotted `path`, or the reason why there is none.
pub(super) fn locate(reply: &Place, path: &str) -> Result<Place, String> {
    path.split('.').try_fold(reply.clone(), |outer, step| {
        let message = outer
            .message()
            .ok_or_else(|| format!("{} has no fields", outer.name()))?;
        field(message, step).map(|field| outer.child(&field))
    })
}

/// Reports a listed field that another setting uses to fail calls.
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
