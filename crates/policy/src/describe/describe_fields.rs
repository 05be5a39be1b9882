//! Describes the role that ferry assigns to each field of a batch's reply, and that role's
//! source. `describe_method` includes these lines in a method's plan.

use crate::sections::{FieldRole, ReplyField, RoleSource};

/// Returns one line for each of the `fields`, with its path, its role and the role's source in
/// aligned columns.
pub(super) fn lines(fields: &[ReplyField]) -> Vec<(&'static str, String)> {
    let rows = Vec::from_iter(
        fields
            .iter()
            .map(|field| (path(field), role(field), source(field.source))),
    );
    let path_width = rows.iter().map(|(path, ..)| path.len()).max().unwrap_or(0);
    let role_width = rows
        .iter()
        .map(|(_, role, _)| role.len())
        .max()
        .unwrap_or(0);
    let line = |(path, role, source): &(&str, String, &str)| {
        let text = format!("{path:path_width$}  {role:role_width$}  {source}");
        ("field", text.trim_end().to_owned())
    };
    rows.iter().map(line).collect()
}

fn path(field: &ReplyField) -> &str {
    if field.path.is_empty() {
        "each message"
    } else {
        &field.path
    }
}

fn role(field: &ReplyField) -> String {
    let delivery = if field.is_passed_on {
        "passed on"
    } else {
        "dropped"
    };
    let meaning = match field.role {
        FieldRole::PassedOn | FieldRole::Dropped => return delivery.into(),
        FieldRole::Parts => return "parts".into(),
        FieldRole::StatusList => return "statuses of the entries".into(),
        FieldRole::Columns => return "columns".into(),
        FieldRole::CallId => return "call id".into(),
        FieldRole::LegacyPart => return "part of a legacy caller".into(),
        FieldRole::Status => return "status of its entry".into(),
        FieldRole::StatusDetail => return "belongs to that status".into(),
        FieldRole::Alternative => return "fails its entry if set".into(),
        FieldRole::BatchError => "error of the whole batch",
        FieldRole::NoFailure => "reports no failure",
        FieldRole::Required => "required",
        FieldRole::Key => "key",
        FieldRole::Shared => "the same for all callers",
        FieldRole::Count => "count of entries",
        FieldRole::ShownError => "error for callers",
        FieldRole::OldAnswer => "answer to old clients",
        FieldRole::More => "may announce more parts",
    };
    format!("{meaning}, {delivery}")
}

const fn source(source: RoleSource) -> &'static str {
    match source {
        RoleSource::Policy => "by the policy",
        RoleSource::PolicyAndName => "by the policy, which lacks its ok values",
        RoleSource::StandardType => "by its standard type",
        RoleSource::Name => "by its name, as a precaution",
        RoleSource::Descriptors => "",
    }
}
