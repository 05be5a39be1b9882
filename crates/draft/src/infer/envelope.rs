//! Drafts the rule for a method whose request and reply are the same *envelope* message, with the
//! list of records nested inside it, as in Jina.

use prost_reflect::{FieldDescriptor, Kind, MethodDescriptor};
use serde_json::json;

use super::{
    draft::Draft,
    fields::{is_call_id, singles, suggest_call_id},
    paths::{Steps, inner_fields},
};
use crate::edit::Key;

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
    let mut lists = fields.iter().filter(|path| has_ids(path.leaf()));
    let (Some(list), None) = (lists.next(), lists.next()) else {
        return Vec::new();
    };
    let mut draft = Draft::default().set(Key::BatchedField, list.to_string());
    if let Some(id) = fields.iter().find(|path| is_call_id(path.leaf())) {
        draft = draft.comment(suggest_call_id(&id.to_string()));
    }
    let draft = draft
        .set(Key::SubresponseField, list.to_string())
        .guess(Key::Match, json!({"key": {"id": "id"}}))
        .doubt(format!(
            "the items of {list} must not affect each other's results"
        ));
    let copied = draft.clone().guess(Key::Replicate, true);
    vec![
        draft,
        copied.doubt("every caller gets the reply's other lists"),
    ]
}
