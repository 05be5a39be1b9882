//! Drafts the rule for a method whose request and reply are the same *envelope* message, with the
//! list of records nested inside it, as in Jina.

use ferry_wire::Shape;
use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};

use super::{
    draft::Draft,
    fields::{inner_fields, is_call_id, singles, suggest_call_id},
};

/// The maximum number of nested messages between the envelope and its list.
const MAX_DEPTH: usize = 2;

/// Returns the drafts for `method`, the preferred one first. Returns none unless its envelope has
/// exactly one list of records with an `id`, and that list is nested.
pub(super) fn drafts(method: &MethodDescriptor) -> Vec<Draft> {
    let has_ids = |list: &FieldDescriptor| {
        list.is_list() && singles(&list.kind()).iter().any(|it| it.name() == "id")
    };
    let envelope = method.input();
    if envelope != method.output() || envelope.fields().any(|it| has_ids(&it)) {
        return Vec::new();
    }
    let fields = inner_fields(&Kind::Message(envelope), MAX_DEPTH);
    let mut lists = fields.iter().filter(|(_, field)| has_ids(field));
    let (Some((list, _)), None) = (lists.next(), lists.next()) else {
        return Vec::new();
    };
    let mut draft = Draft::default().key("batched_field", list);
    if let Some((id, _)) = fields.iter().find(|(_, field)| is_call_id(field)) {
        draft = draft.comment(suggest_call_id(id));
    }
    let draft = draft
        .key("reply.subresponse_field", list)
        .key("reply.match", "{key: {id: id}, inferred: true}")
        .doubt(format!(
            "the items of {list} must not affect each other's results"
        ));
    let copied = draft.clone().key("reply.replicate", "true");
    vec![
        draft,
        copied.doubt("every caller gets the reply's other lists"),
    ]
}

/// Returns `draft` with a `reply.errors` setting for the error fields that the loader guessed in
/// `rules` and passes on to callers. Returns `None` if there are no such fields.
pub(super) fn with_errors(draft: &Draft, rules: &Shape) -> Option<Draft> {
    let copied = rules.errors.iter().filter(|error| error.is_copied);
    let names: Vec<_> = copied.map(|error| error.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    let items: Vec<_> = names
        .iter()
        .map(|name| format!("{{field: {name}}}"))
        .collect();
    Some(
        draft
            .clone()
            .key("reply.errors", format!("[{}]", items.join(", "))),
    )
}
