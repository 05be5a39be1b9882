//! Helpers that query the descriptors of fields and methods, for the other modules of `infer`.

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::Value;

use crate::vocabulary::Name;

/// A value of `MethodOptions.idempotency_level`.
const NO_SIDE_EFFECTS: i32 = 1;
/// Values of `google.api.field_behavior`.
const OPTIONAL: i32 = 1;
const REQUIRED: i32 = 2;
const OUTPUT_ONLY: i32 = 3;
/// A value of `google.api.FieldInfo.format`.
const UUID4: i32 = 1;

pub(super) fn selector(method: &MethodDescriptor) -> String {
    format!("{}/{}", method.parent_service().full_name(), method.name())
}

pub(super) fn name(field: &FieldDescriptor) -> Name {
    Name::of(field.name())
}

pub(super) fn is_single(field: &FieldDescriptor) -> bool {
    !field.is_list() && !field.is_map()
}

/// Returns whether `field` belongs to a oneof with several members.
pub(super) fn is_alternative(field: &FieldDescriptor) -> bool {
    field
        .containing_oneof()
        .is_some_and(|oneof| oneof.fields().len() > 1)
}

/// Returns the singular fields of `kind`, which are neither lists nor maps. A scalar has none.
pub(super) fn singles(kind: &Kind) -> Vec<FieldDescriptor> {
    let fields = kind.as_message().into_iter().flat_map(|it| it.fields());
    fields.filter(is_single).collect()
}

/// Returns all fields of `kind`, followed by the singular fields of its singular message fields.
pub(super) fn two_levels(kind: &Kind) -> Vec<FieldDescriptor> {
    let own = kind.as_message().into_iter().flat_map(|it| it.fields());
    own.chain(singles(kind).iter().flat_map(|it| singles(&it.kind())))
        .collect()
}

/// Returns whether the type of `field` could be that of a key. Floats and bools cannot: a list of
/// them is one value, such as a vector.
pub(super) fn holds_keys(field: &FieldDescriptor) -> bool {
    !matches!(field.kind(), Kind::Float | Kind::Double | Kind::Bool)
}

/// Returns whether `field` is a list of messages, strings or bytes.
pub(super) fn can_hold_entries(field: &FieldDescriptor) -> bool {
    field.is_list() && matches!(field.kind(), Kind::Message(_) | Kind::String | Kind::Bytes)
}

/// Returns whether the type of `field` is `google.rpc.Status`, or a copy of that type.
pub(super) fn holds_rpc_status(field: &FieldDescriptor) -> bool {
    ferry_policy::is_rpc_status_type(field.kind())
}

/// Returns whether a value of `one` can be copied to `other`.
pub(super) fn fits(one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
    ferry_policy::unlike(one, other).is_none()
}

pub(super) fn names<'a>(fields: impl IntoIterator<Item = &'a FieldDescriptor>) -> String {
    let names: Vec<_> = fields.into_iter().map(FieldDescriptor::name).collect();
    names.join(", ")
}

/// Returns a map from each field's name to that same name: `{a: a, b: b}` for the fields a and b.
pub(super) fn by_name(fields: &[FieldDescriptor]) -> Value {
    Value::from_iter(fields.iter().map(|field| (field.name(), field.name())))
}

/// Returns whether `field` is named like a request id or an idempotency key, which identifies one
/// call and its retries.
pub(super) fn is_call_id(field: &FieldDescriptor) -> bool {
    name(field).is_call_id()
}

/// Returns a comment that suggests `call_id` for the field at `path`. The setting is not drafted,
/// because the field's name is the only evidence.
pub(super) fn suggest_call_id(path: &str) -> String {
    format!(
        "Calls that set {path} do not merge. If it only names a call, and is neither a key nor an \
         idempotency key, take it out of any unbatchable_if and add: call_id: {path}"
    )
}

fn extension(options: &DynamicMessage, name: &str) -> Option<prost_reflect::Value> {
    let mut set = options.extensions();
    let found = set.find(|(extension, _)| extension.full_name() == name);
    found.map(|(_, value)| value.clone())
}

fn idempotency_level(method: &MethodDescriptor) -> Option<i32> {
    let options = method.method_descriptor_proto().options.as_ref();
    options?.idempotency_level
}

/// Returns whether the descriptors declare that `method` changes nothing, by its
/// `idempotency_level` or by mapping it to HTTP GET.
pub fn has_no_side_effects(method: &MethodDescriptor) -> bool {
    idempotency_level(method) == Some(NO_SIDE_EFFECTS) || maps_to(method, "get")
}

/// Returns whether `google.api.http` maps `method` to this HTTP `verb`, given in lower case.
pub(super) fn maps_to(method: &MethodDescriptor, verb: &str) -> bool {
    let http = extension(&method.options(), "google.api.http");
    let http = http.as_ref().and_then(|rule| rule.as_message());
    http.is_some_and(|rule| rule.has_field_by_name(verb))
}

/// Returns the pattern for `field` in the HTTP path of `method`, such as `shelves/*` in
/// `/v1/{parent=shelves/*}`.
pub(super) fn path_pattern(method: &MethodDescriptor, field: &str) -> Option<String> {
    let http = extension(&method.options(), "google.api.http")?;
    let mut values = http.as_message()?.fields();
    values.find_map(|(_, value)| {
        let (_, rest) = value.as_str()?.split_once(&format!("{{{field}="))?;
        Some(rest.split_once('}')?.0.to_owned())
    })
}

/// Returns whether `google.api.field_behavior` marks the field `name` of `message` as required.
pub(super) fn is_required(message: &MessageDescriptor, name: &str) -> bool {
    let field = message.get_field_by_name(name);
    field.is_some_and(|field| has_behavior(&field, REQUIRED))
}

/// Returns whether `field` has the keyword `optional`, or [`may_be_omitted`].
pub(super) fn is_optional(field: &FieldDescriptor) -> bool {
    field.field_descriptor_proto().proto3_optional() || may_be_omitted(field)
}

/// Returns whether `google.api.field_behavior` marks `field` as optional or as output only. The
/// keyword `optional` says less: it only gives the field presence.
pub(super) fn may_be_omitted(field: &FieldDescriptor) -> bool {
    has_behavior(field, OPTIONAL) || is_output_only(field)
}

/// Returns whether `field` is declared as output only, so that servers ignore it in a request.
pub fn is_output_only(field: &FieldDescriptor) -> bool {
    has_behavior(field, OUTPUT_ONLY)
}

pub(super) fn is_deprecated(field: &FieldDescriptor) -> bool {
    let options = field.field_descriptor_proto().options.as_ref();
    options.is_some_and(|options| options.deprecated())
}

fn has_behavior(field: &FieldDescriptor, wanted: i32) -> bool {
    let behaviors = extension(&field.options(), "google.api.field_behavior");
    let mut behaviors = behaviors.iter().filter_map(|it| it.as_list()).flatten();
    behaviors.any(|behavior| behavior.as_enum_number() == Some(wanted))
}

/// Returns whether `field` is a string that holds a UUID, according to its name, to
/// `google.api.field_info` or to a validation rule.
pub(super) fn holds_uuid(field: &FieldDescriptor) -> bool {
    let file = field.parent_file();
    // Options whose import was missing have been turned into comments, so search those too.
    let locations = file
        .file_descriptor_proto()
        .source_code_info
        .iter()
        .flat_map(|info| &info.location);
    let mut comments = locations
        .filter(|place| place.path == field.path())
        .map(|place| place.trailing_comments().replace(' ', ""));
    field.kind() == Kind::String
        && (name(field).is_uuid()
            || declares_uuid(&field.options())
            || comments.any(|text| text.contains("uuid:true")))
}

fn declares_uuid(options: &DynamicMessage) -> bool {
    let is_own = options
        .fields()
        .any(|(field, value)| match field.full_name() {
            "google.api.FieldInfo.format" => value.as_enum_number() == Some(UUID4),
            _ => field.name() == "uuid" && value.as_bool() == Some(true),
        });
    let values = options
        .fields()
        .map(|(_, value)| value)
        .chain(options.extensions().map(|(_, value)| value));
    is_own
        || values
            .filter_map(prost_reflect::Value::as_message)
            .any(declares_uuid)
}
