//! Converts requests between the legacy form and the list form of a method that has a `lift`. Pure.

use bytes::Bytes;
use ferry_layers::wire::rules::{Matching, OldReply};
use ferry_policy::{Descriptors, Method, json::UNKNOWN_FIELDS};
use prost_reflect::{FieldDescriptor, MessageDescriptor};
use serde_json::{Map, Value, json};

use super::{
    message::{from_json, to_json},
    relations::last_step,
};

/// The two forms that one method takes.
pub(crate) struct Forms {
    request: MessageDescriptor,
    legacy: MessageDescriptor,
    list: FieldDescriptor,
    /// Each legacy field, and its field in an entry unless it is the whole entry.
    fields: Vec<(FieldDescriptor, Option<FieldDescriptor>)>,
    reply: Option<ReplyFields>,
}

/// Where the two forms get their parts, under `reply.legacy`.
struct ReplyFields {
    /// A JSON pointer to the message that has both fields.
    holder: String,
    list: String,
    legacy: String,
}

impl ReplyFields {
    fn of(rule: &Method) -> Option<Self> {
        let rules = rule.plan.rules();
        let steps = rules
            .parts_holder
            .iter()
            .flat_map(|path| path.name.split('.'));
        Some(Self {
            holder: steps.flat_map(|step| ["/", step]).collect(),
            list: last_step(&rule.plan.reply().split.as_ref()?.name).to_owned(),
            legacy: rules.legacy_reply.as_ref()?.name.clone(),
        })
    }
}

impl Forms {
    /// `None` unless `rule` lifts calls into their own method's `request`.
    pub(crate) fn of(
        rule: &Method,
        request: MessageDescriptor,
        descriptors: &Descriptors,
    ) -> Option<Self> {
        if rule.plan.wrap().is_some() {
            return None;
        }
        let lift = rule.plan.lift()?;
        let legacy = descriptors.message(&lift.from, "").ok()?;
        let list = request.get_field(rule.plan.batched_field())?;
        let mut fields = Vec::new();
        for lifted in &lift.fields {
            let mut target = None;
            if !rule.plan.rules().lifts_element {
                target = Some(list.kind().as_message()?.get_field(lifted.to)?);
            }
            fields.push((legacy.get_field(lifted.from)?, target));
        }
        Some(Self {
            request,
            legacy,
            list,
            fields,
            reply: ReplyFields::of(rule),
        })
    }

    /// Whether legacy calls get another reply than lists do.
    pub(crate) const fn has_legacy_reply(&self) -> bool {
        self.reply.is_some()
    }

    /// Whether the list in `reply` has exactly one part, which is not empty.
    pub(crate) fn has_one_part(&self, reply: &Value) -> bool {
        let Some(fields) = &self.reply else {
            return false;
        };
        let holder = reply.pointer(&fields.holder);
        let parts = holder.and_then(|holder| holder[&fields.list].as_array());
        parts.is_some_and(|parts| parts.len() == 1 && parts[0] != json!({}))
    }

    /// Copies the part in `reply` to the other form's field, since later samples may name either.
    pub(crate) fn mirror_part(&self, reply: &mut Value) {
        let Some(fields) = &self.reply else {
            return;
        };
        let Some(holder) = reply
            .pointer_mut(&fields.holder)
            .filter(|holder| holder.is_object())
        else {
            return;
        };
        let listed = match &holder[&fields.list] {
            Value::Object(parts) => parts.values().next(),
            parts => parts.get(0),
        };
        if let Some(part) = listed.cloned() {
            holder[&fields.legacy] = part;
        } else if let Some(part) = holder.get(&fields.legacy).cloned() {
            holder[&fields.list] = json!([part]);
        }
    }

    /// The fields that only the legacy form has.
    pub(crate) fn lifted(&self) -> impl Iterator<Item = &FieldDescriptor> {
        self.fields.iter().map(|(field, _)| field)
    }

    /// The fields that both forms have beside their entries.
    pub(crate) fn options(&self) -> impl Iterator<Item = FieldDescriptor> {
        let is_lifted = |field: &FieldDescriptor| self.lifted().any(|lifted| lifted == field);
        self.legacy
            .fields()
            .filter(move |field| *field != self.list && !is_lifted(field))
    }

    /// Where the list form has a lifted `field`.
    pub(crate) fn pointer_to(&self, field: &FieldDescriptor) -> Option<String> {
        let (_, target) = self.fields.iter().find(|(own, _)| own == field)?;
        Some(format!(
            "/{}/0/{}",
            self.list.name(),
            target.as_ref()?.name()
        ))
    }

    fn has_lifted(&self, request: &Value) -> bool {
        self.lifted()
            .any(|field| value_of(request, field).is_some())
    }

    pub(crate) fn has_both(&self, request: &Value) -> bool {
        self.has_lifted(request) && value_of(request, &self.list).is_some()
    }

    /// The list form of a `request`; `None` unless that has the legacy form.
    pub(crate) fn to_list(&self, request: &Value) -> Option<Value> {
        if value_of(request, &self.list).is_some() {
            return None;
        }
        let mut request = request.clone();
        // It was recorded before the policy had the legacy message.
        if request.get(UNKNOWN_FIELDS).is_some()
            && let Ok(message) = from_json(&request, &self.request)
        {
            request = to_json(&message, &self.legacy);
        }
        if !self.has_lifted(&request) {
            return None;
        }
        let mut entry = Value::Object(Map::new());
        for (field, target) in &self.fields {
            match (take(&mut request, field), target) {
                (Some(value), Some(target)) => entry[target.name()] = value,
                (Some(value), None) => entry = value,
                (None, _) => {}
            }
        }
        take(&mut request, &self.list);
        request[self.list.name()] = json!([entry]);
        Some(request)
    }

    /// The legacy form of the first entry of a `request`; `None` unless that has the list form.
    pub(crate) fn to_legacy(&self, request: &Value) -> Option<Value> {
        if self.has_lifted(request) {
            return None;
        }
        let mut request = request.clone();
        let entry = take(&mut request, &self.list)?.get_mut(0)?.take();
        for (field, target) in &self.fields {
            let value = target
                .as_ref()
                .map_or(Some(&entry), |target| value_of(&entry, target));
            if let Some(value) = value {
                request[field.name()] = value.clone();
            }
        }
        Some(request)
    }

    /// Converts the first entry of an encoded request to the legacy form; `None` unless it has the list form.
    pub(crate) fn legacy_message(&self, message: &[u8]) -> Option<Bytes> {
        let request = self.to_legacy(&to_json(message, &self.request))?;
        from_json(&request, &self.legacy).ok().map(Bytes::from)
    }
}

/// What a `reply` of this `kind` has in place of the parts that `rule` expects.
pub(crate) fn old_reply(
    rule: &Method,
    reply: &Value,
    kind: &MessageDescriptor,
) -> Option<OldReply> {
    let rules = rule.plan.rules();
    let list = kind.get_field_by_name(&rule.plan.reply().split.as_ref()?.name)?;
    // Parts with an index may report only failures.
    if value_of(reply, &list).is_some()
        || rules.legacy_reply.is_some()
        || matches!(rules.matching, Matching::Index(_))
    {
        return None;
    }
    let set = Vec::from_iter(
        kind.fields()
            .filter(|field| value_of(reply, field).is_some()),
    );
    if let Some(part) = set
        .iter()
        .find(|field| !field.is_list() && field.kind() == list.kind())
    {
        return Some(OldReply::Singular(part.name().into()));
    }
    let names = Vec::from_iter(set.iter().map(FieldDescriptor::name)).join(", ");
    (!set.is_empty()).then_some(OldReply::Unmappable(names))
}

fn value_of<'a>(message: &'a Value, field: &FieldDescriptor) -> Option<&'a Value> {
    let value = message
        .get(field.name())
        .or_else(|| message.get(field.json_name()));
    value.filter(|value| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty))
}

fn take(message: &mut Value, field: &FieldDescriptor) -> Option<Value> {
    let fields = message.as_object_mut()?;
    fields
        .remove(field.name())
        .or_else(|| fields.remove(field.json_name()))
}
