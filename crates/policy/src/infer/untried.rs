//! Finds the fields of an entry for which a server may reject it, and which no test has tried.

use ferry_layers::wire::{FieldState, Plan};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use super::fields::{is_call_id, is_output_only, name};

/// Messages whose JSON form has no invalid values that could be sent.
const ALWAYS_VALID: [&str; 3] = [
    "google.protobuf.Timestamp",
    "google.protobuf.Duration",
    "google.protobuf.FieldMask",
];

/// The fields in which the entries of a batch can differ, other than those at the `tried` JSON pointers.
/// Enums and times always count, since a test knows no bad value for them.
/// The fields are named by their paths in a request of `method`, which has this `plan`.
pub fn untried_fields(method: &MethodDescriptor, plan: &Plan, tried: &[String]) -> Vec<String> {
    let conditions = plan.alone_if().iter();
    let unbatched = conditions.filter(|(_, is)| *is == FieldState::Present);
    let mut exempt = Vec::from_iter(unbatched.map(|(path, _)| path.clone()));
    exempt.extend(plan.shared_names());
    let tried = Vec::from_iter(tried.iter().map(String::as_str));
    untried_in(&method.input(), "", &tried, &exempt)
}

/// The same for a `message` whose fields' paths have this `prefix`. The pointers start at that message.
fn untried_in(
    message: &MessageDescriptor,
    prefix: &str,
    tried: &[&str],
    exempt: &[String],
) -> Vec<String> {
    let mut found = Vec::new();
    for field in message.fields().filter(may_be_invalid) {
        let path = format!("{prefix}{}", field.name());
        let within = Vec::from_iter(tried.iter().filter_map(|pointer| below(pointer, &field)));
        match field.kind() {
            _ if exempt.contains(&path) => {}
            Kind::Message(inner) if !inner.fields().any(|it| may_be_invalid(&it)) => {}
            Kind::Message(inner) if ALWAYS_VALID.contains(&inner.full_name()) => found.push(path),
            Kind::Enum(_) => found.push(path),
            _ if within.is_empty() => found.push(path),
            Kind::Message(inner)
                if !field.is_map() && inner.package_name() != "google.protobuf" =>
            {
                found.extend(untried_in(&inner, &format!("{path}."), &within, exempt));
            }
            _ => {}
        }
    }
    found
}

fn may_be_invalid(field: &FieldDescriptor) -> bool {
    let words = name(field);
    let is_change_time = words.is_change_time();
    let is_version = field.name() == "etag" || words.is_version() && field.kind() != Kind::String;
    let is_servers = is_output_only(field) || is_change_time || is_version;
    field.kind() != Kind::Bool && !is_servers && !is_call_id(field)
}

/// The rest of `pointer`, if it leads through `field` in either of its spellings.
fn below<'a>(pointer: &'a str, field: &FieldDescriptor) -> Option<&'a str> {
    let steps = pointer.strip_prefix('/')?;
    let (step, rest) = steps.split_at(steps.find('/').unwrap_or(steps.len()));
    let is_field = step == field.name() || step == field.json_name();
    is_field.then(|| rest.strip_prefix("/0").unwrap_or(rest))
}
