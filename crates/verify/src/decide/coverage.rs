//! Finds the fields of a write that no trial has sent in a batch. The batch method may drop them.

use std::collections::BTreeSet;

use ferry_layers::wire::FieldState;
use prost_reflect::{DynamicMessage, MessageDescriptor, Value};

use super::conclusion::Case;
use crate::trials::trial::{Entry, Purpose};

impl Case<'_> {
    /// Their paths in a request. A method that batches its own calls treats every field as it does directly.
    pub(crate) fn uncovered(&self) -> Vec<String> {
        let rule = &self.baseline.rule;
        if self.baseline.is_read() || rule.path == rule.target || self.evidence.trials.is_empty() {
            return Vec::new();
        }
        let kind = self.baseline.templates[0].sample.method.input();
        let trials = self
            .evidence
            .trials
            .iter()
            .filter(|trial| trial.purpose == Purpose::Valid);
        let entries = trials
            .flat_map(|trial| &trial.entries)
            .filter(|entry| entry.is_checked);
        let decoded = |entry: &Entry| {
            DynamicMessage::decode(kind.clone(), entry.call.piece.message().clone()).ok()
        };
        let requests = Vec::from_iter(entries.filter_map(decoded));

        let rules = rule.plan.rules();
        let conditions = rule
            .plan
            .alone_if()
            .iter()
            .filter(|(_, state)| *state == FieldState::Present);
        let mut exempt = BTreeSet::from_iter(conditions.map(|(path, _)| path.clone()));
        let call_id = rules.call_id.and_then(|id| kind.get_field(id.request));
        exempt.extend(call_id.map(|field| field.name().to_owned()));
        exempt.extend(
            rules
                .nested_call_id
                .iter()
                .map(|id| id.request.name.clone()),
        );
        // Calls that differ in a shared field are in different batches, so only the passes compare them.
        let shared = rule.plan.shared_names();
        exempt.extend(
            shared.filter(|path| self.baseline.samples.iter().any(|sample| sample.sets(path))),
        );
        unset(&kind, "", &requests, &exempt)
    }
}

/// The fields of a `kind` of message that none of the `messages` sets. Their paths have this `prefix`.
fn unset(
    kind: &MessageDescriptor,
    prefix: &str,
    messages: &[DynamicMessage],
    exempt: &BTreeSet<String>,
) -> Vec<String> {
    let mut paths = Vec::new();
    for field in kind.fields() {
        let path = format!("{prefix}{}", field.name());
        if exempt.contains(&path) || ferry_policy::is_output_only(&field) {
            continue;
        }
        let setting = messages.iter().filter(|message| message.has_field(&field));
        let values = Vec::from_iter(setting.map(|message| message.get_field(&field)));
        let below = format!("{path}.");
        if values.is_empty() && !exempt.iter().any(|own| own.starts_with(&below)) {
            paths.push(path);
        } else if let Some(inner) = field.kind().as_message()
            && !field.is_map()
            && inner.package_name() != "google.protobuf"
        {
            let elements = values
                .iter()
                .flat_map(|value| value.as_list().unwrap_or(std::slice::from_ref(&**value)));
            let within = Vec::from_iter(elements.filter_map(Value::as_message).cloned());
            paths.extend(unset(inner, &below, &within, exempt));
        }
    }
    paths
}
