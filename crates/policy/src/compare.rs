//! Finds the fields in which a batched answer differs from a single one, for `ferry verify` and
//! the audit.

use std::collections::BTreeSet;

use ferry_layers::wire::rules::Audit;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    json::{UNKNOWN_FIELDS, whole},
    services::kserve,
};

/// A field whose value depends on batching.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Difference {
    /// Its dotted path, with indexes and the keys of maps.
    pub field: String,
    /// Its value for a single call.
    pub single: Value,
    /// Its value for a batched one.
    pub batched: Value,
}

impl Difference {
    /// Whether programs rarely depend on it: the text and details of an error, or metadata.
    pub fn is_minor(&self) -> bool {
        !self.field.starts_with("reply") && self.field != "status.code"
    }
}

/// The message in JSON, or its bytes if the descriptors do not suffice.
pub fn in_json(bytes: &[u8], kind: &MessageDescriptor) -> Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let raw = |bytes: &[u8]| json!(bytes.escape_ascii().to_string());
    let Ok(message) = DynamicMessage::decode(kind.clone(), bytes) else {
        return raw(bytes);
    };
    let json = message.serialize_with_options(serde_json::value::Serializer, &options);
    let mut json = json.unwrap_or_else(|_| whole(message.clone(), &options, raw));
    kserve::decode_raw_floats(&message, &mut json);
    let mut unknown = Vec::new();
    message
        .unknown_fields()
        .for_each(|it| it.encode(&mut unknown));
    if let (Some(fields), false) = (json.as_object_mut(), unknown.is_empty()) {
        fields.insert(UNKNOWN_FIELDS.into(), raw(&unknown));
    }
    json
}

/// The differences between two answers in JSON that are not `allowed`.
pub fn differences(single: &Value, batched: &Value, allowed: &Audit) -> Vec<Difference> {
    let mut all = Vec::new();
    walk("", (single, batched), (allowed.tolerance, 0.0), &mut all);
    all.retain(|it| {
        !allowed
            .ignore
            .iter()
            .any(|pattern| is_within(&it.field, pattern))
    });
    all
}

/// The fields in which two replies of this `kind` differ. The names are the descriptors' alone:
/// they end before the key of a map, which is a user's data.
pub fn differing_fields(
    replies: [&[u8]; 2],
    kind: &MessageDescriptor,
    allowed: &Audit,
) -> BTreeSet<String> {
    let [one, other] = replies.map(|reply| in_json(reply, kind));
    let declared = |difference: Difference| {
        let (mut within, mut name) = (Some(kind.clone()), "reply".to_owned());
        for step in difference
            .field
            .split('.')
            .filter_map(|step| step.split('[').next())
        {
            let Some(field) = within.and_then(|it| it.get_field_by_name(step)) else {
                break;
            };
            name = format!("{name}.{step}");
            within = field
                .kind()
                .as_message()
                .filter(|_| !field.is_map())
                .cloned();
        }
        name
    };
    differences(&one, &other, allowed)
        .into_iter()
        .map(declared)
        .collect()
}

/// Floats may differ by `tolerance` times their size, or times the `scale` of their list.
fn walk(
    path: &str,
    (single, batched): (&Value, &Value),
    (tolerance, scale): (f64, f64),
    all: &mut Vec<Difference>,
) {
    let float = |value: &Value| value.as_f64().filter(|_| value.is_f64());
    let is_close = |(a, b): (f64, f64)| (a - b).abs() <= tolerance * a.abs().max(scale);
    match (single, batched) {
        _ if single == batched || float(single).zip(float(batched)).is_some_and(is_close) => {}
        (Value::Object(one), Value::Object(other)) => {
            for key in one.keys().chain(other.keys()).collect::<BTreeSet<_>>() {
                let (path, both) = (format!("{path}.{key}"), (&single[key], &batched[key]));
                walk(path.trim_start_matches('.'), both, (tolerance, 0.0), all);
            }
        }
        (Value::Array(one), Value::Array(other)) => {
            let scale = one
                .iter()
                .filter_map(float)
                .map(f64::abs)
                .fold(0.0, f64::max);
            for i in 0..one.len().max(other.len()) {
                walk(
                    &format!("{path}[{i}]"),
                    (&single[i], &batched[i]),
                    (tolerance, scale),
                    all,
                );
            }
        }
        _ => all.push(Difference {
            field: path.to_owned(),
            single: single.clone(),
            batched: batched.clone(),
        }),
    }
}

/// Whether the names of `pattern` follow each other somewhere in `path`. Indexes do not count, and
/// `createTime` is `create_time`.
fn is_within(path: &str, pattern: &str) -> bool {
    let names = |path: &str| -> Vec<String> {
        let names = path
            .split('.')
            .map(|step| step.split('[').next().unwrap_or(step));
        names
            .map(|name| name.replace('_', "").to_lowercase())
            .collect()
    };
    let (path, pattern) = (names(path), names(pattern));
    path.windows(pattern.len()).any(|steps| steps == pattern)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_have_a_tolerance_and_integers_none() {
        let allowed = Audit {
            ignore: Vec::new(),
            tolerance: 0.01,
        };
        let single = json!({"near": [100.0, 0.0], "far": 1.0, "count": 1_000});
        let batched = json!({"near": [100.5, 0.5], "far": 1.5, "count": 1_001});
        let fields = differences(&single, &batched, &allowed)
            .into_iter()
            .map(|it| it.field);
        assert_eq!(Vec::from_iter(fields), ["count", "far"]);
    }
}
