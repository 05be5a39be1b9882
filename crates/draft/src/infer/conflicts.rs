//! Guesses by name through which fields two writes can affect each other, for the commented
//! `apart_by` of a drafted rule.

use ferry_policy::FieldPath;
use serde_json::Value;

use super::fields::{is_call_id, name};

/// Returns those of an entry's `fields` that seem to name a record: the fields of its guessed
/// `entry_key`, and references such as `to_account_id`. Scopes are left out, since they would keep
/// all calls of one tenant apart.
pub(super) fn guess(fields: &[FieldPath], entry_key: Option<&Value>) -> Vec<String> {
    let entry_key = entry_key.and_then(Value::as_array);
    let names_record = |path: &&FieldPath| {
        let is_key = entry_key.is_some_and(|key| key.contains(&path.to_string().into()));
        path.steps.last().is_some_and(|field| {
            (is_key || name(field).may_refer_to_record())
                && !name(field).is_scope_of_key()
                && !is_call_id(field)
        })
    };
    Vec::from_iter(fields.iter().filter(names_record).map(FieldPath::to_string))
}
