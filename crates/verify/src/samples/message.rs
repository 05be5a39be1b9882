//! Converts requests between protobuf's wire format and the JSON of samples. Fields that the
//! descriptors lack are kept as base64 under the key `UNKNOWN_FIELDS`, so that a recorded request
//! loses nothing. Pure.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ferry_policy::{
    FieldPath,
    json::{UNKNOWN_FIELDS, value_kind, whole},
};
use prost::{Message as _, encoding};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions,
};
use serde_json::{Map, Value, json};

/// The field number of the value in a protobuf map entry.
const MAP_VALUE: u32 = 2;
/// 2^53. From here on, an `f64` may differ from the integer that was written.
const MAX_EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Complete descriptors of some requests. The shipped policies describe only those fields of them
/// that the proxy reads, but a sample may set any field.
static FULL_REQUESTS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(ferry_base::proto::FULL_REQUESTS)
        .expect("the build script wrote these descriptors")
});

/// Encodes `json` as a message of type `kind`.
pub fn encoded(json: &str, kind: &MessageDescriptor) -> Result<Vec<u8>> {
    let request = serde_json::from_str(json)
        .with_context(|| format!("not a {} in JSON", kind.full_name()))?;
    from_json(&request, kind)
}

/// Encodes `request` as a message of type `kind`. If that fails, tries the type of the same name in
/// `FULL_REQUESTS`.
pub(crate) fn from_json(request: &Value, kind: &MessageDescriptor) -> Result<Vec<u8>> {
    let encoded = encode(request, kind).or_else(|error| {
        let full = FULL_REQUESTS
            .get_message_by_name(kind.full_name())
            .ok_or(error)?;
        let mut request = request.clone();
        decode_hex_ids(&mut request);
        encode(&request, &full)
    });
    encoded.with_context(|| format!("not a {} in JSON", kind.full_name()))
}

/// Converts an encoded `message` to JSON from which [`from_json`] restores all of it. If readable
/// JSON would lose anything, the whole message goes under `UNKNOWN_FIELDS`.
pub(crate) fn to_json(message: &[u8], kind: &MessageDescriptor) -> Value {
    let raw = |bytes: &[u8]| json!(BASE64_STANDARD.encode(bytes));
    let readable = || {
        let decoded = DynamicMessage::decode(kind.clone(), message).ok()?;
        let json = whole(
            decoded.clone(),
            &SerializeOptions::new().use_proto_field_name(true),
            raw,
        );
        // Parse the JSON nested one level deep, as in a line of the samples file, since the parser
        // limits the depth.
        let [read]: [Value; 1] = serde_json::from_str(&format!("[{json}]")).ok()?;
        let restored = DynamicMessage::decode(kind.clone(), &encode(&read, kind).ok()?[..]).ok()?;
        // A NaN or an explicit default makes equal messages compare unequal, so also compare their
        // encodings. The bytes are sorted because the order of a map varies.
        (restored == decoded || sorted_bytes(&restored) == sorted_bytes(&decoded)).then_some(json)
    };
    readable().unwrap_or_else(|| json!({UNKNOWN_FIELDS: raw(message)}))
}

fn sorted_bytes(message: &DynamicMessage) -> Vec<u8> {
    let mut bytes = message.encode_to_vec();
    bytes.sort_unstable();
    bytes
}

/// Encodes `value` as a message of type `kind`. prost-reflect cannot parse `UNKNOWN_FIELDS`, so the
/// fields that contain that key are encoded separately and appended. Protobuf reads concatenated
/// messages as one.
fn encode(value: &Value, kind: &MessageDescriptor) -> Result<Vec<u8>> {
    let Some(fields) = value.as_object().filter(|_| has_unknown_fields(value)) else {
        return Ok(DynamicMessage::deserialize(kind.clone(), value)?.encode_to_vec());
    };
    let mut plain = Map::new();
    let mut appended = Vec::new();
    for (name, value) in fields {
        match field_named(kind, name) {
            None if name == UNKNOWN_FIELDS => {
                let text = value
                    .as_str()
                    .with_context(|| format!("{name}: must be a string of base64"))?;
                BASE64_STANDARD
                    .decode_vec(text, &mut appended)
                    .context(UNKNOWN_FIELDS)?;
            }
            Some(field) if has_unknown_fields(value) => encode_field(&field, value, &mut appended)?,
            _ => _ = plain.insert(name.clone(), value.clone()),
        }
    }
    if plain.is_empty() {
        return Ok(appended);
    }
    let known = DynamicMessage::deserialize(kind.clone(), Value::Object(plain))?;
    Ok([known.encode_to_vec(), appended].concat())
}

fn encode_field(field: &FieldDescriptor, value: &Value, to: &mut Vec<u8>) -> Result<()> {
    let kind = value_kind(field);
    let inner = kind
        .as_message()
        .with_context(|| format!("{}: must be no object", field.name()))?;
    let mut elements = Vec::new();
    match (value, field.kind()) {
        (Value::Object(entries), Kind::Message(entry)) if field.is_map() => {
            for (key, value) in entries {
                let mut element = encode(&json!({"key": key}), &entry)?;
                encoding::bytes::encode(MAP_VALUE, &encode(value, inner)?, &mut element);
                elements.push(element);
            }
        }
        (Value::Array(all), _) => {
            for element in all {
                elements.push(encode(element, inner)?);
            }
        }
        _ => elements.push(encode(value, inner)?),
    }
    encoding::bytes::encode_repeated(field.number(), &elements, to);
    Ok(())
}

fn has_unknown_fields(value: &Value) -> bool {
    match value {
        Value::Array(all) => all.iter().any(has_unknown_fields),
        Value::Object(fields) => {
            fields.contains_key(UNKNOWN_FIELDS) || fields.values().any(has_unknown_fields)
        }
        _ => false,
    }
}

/// Returns the field whose proto name or JSON name is `name`.
pub(crate) fn field_named(kind: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    kind.get_field_by_name(name)
        .or_else(|| kind.get_field_by_json_name(name))
}

/// Resolves the `dotted` path within a value of type `root`. Empty steps are skipped, so a dot is
/// that value itself.
pub(crate) fn field_path(root: &Kind, dotted: &str) -> Result<FieldPath> {
    let mut steps = Vec::new();
    let mut outer = root.clone();
    for name in dotted.split('.').filter(|name| !name.is_empty()) {
        let message = outer
            .as_message()
            .with_context(|| format!("{dotted}: the field before {name} is no message"))?;
        let field = message.get_field_by_name(name).with_context(|| {
            let names = Vec::from_iter(message.fields().map(|field| field.name().to_owned()));
            format!(
                "{} has no field {name}; it has {}",
                message.full_name(),
                names.join(", ")
            )
        })?;
        outer = field.kind();
        steps.push(field);
    }
    Ok(FieldPath { steps })
}

/// Calls `visit` with each field in `message` and its value, the innermost first. Does not descend
/// into the types of `google.protobuf`.
pub(crate) fn visit_fields(
    message: &mut Value,
    kind: &MessageDescriptor,
    visit: &mut impl FnMut(&FieldDescriptor, &mut Value),
) {
    for (name, value) in message.as_object_mut().into_iter().flatten() {
        let Some(field) = field_named(kind, name) else {
            continue;
        };
        if let Some(inner) = value_kind(&field).as_message()
            && inner.package_name() != "google.protobuf"
        {
            for element in elements(&field, value) {
                visit_fields(element, inner, visit);
            }
        }
        visit(&field, value);
    }
}

fn elements<'a>(field: &FieldDescriptor, value: &'a mut Value) -> Vec<&'a mut Value> {
    if field.is_map() {
        return value
            .as_object_mut()
            .into_iter()
            .flat_map(Map::values_mut)
            .collect();
    }
    match value {
        Value::Array(all) => all.iter_mut().collect(),
        one => vec![one],
    }
}

/// Rewrites `1.0` as `1` in the integer fields of `request`, so that the trials derive the same
/// calls from both spellings.
pub(crate) fn plain_integers(request: &mut Value, kind: &MessageDescriptor) {
    visit_fields(request, kind, &mut |field, value| {
        match value_kind(field) {
            Kind::Float | Kind::Double | Kind::String | Kind::Bytes => return,
            Kind::Message(wrapper) if !wrapper.name().contains("Int") => return,
            _ => {}
        }
        for element in elements(field, value) {
            let quoted = element
                .as_str()
                .filter(|text| text.contains('.'))
                .and_then(|text| text.parse().ok());
            if let Some(number) = element.as_f64().or(quoted)
                && number.fract() == 0.0
                && number.abs() < MAX_EXACT
            {
                *element = if quoted.is_some() {
                    json!((number as i64).to_string())
                } else {
                    json!(number as i64)
                };
            }
        }
    });
}

/// Converts trace and span ids from hexadecimal to base64. OTLP's JSON has them in hexadecimal:
/// <https://opentelemetry.io/docs/specs/otlp/#json-protobuf-encoding>
fn decode_hex_ids(value: &mut Value) {
    match value {
        Value::Array(all) => all.iter_mut().for_each(decode_hex_ids),
        Value::Object(fields) => {
            for (name, field) in fields {
                if ["traceId", "spanId", "parentSpanId"].contains(&&**name)
                    && let Some(hex) = field.as_str().filter(|hex| matches!(hex.len(), 16 | 32))
                    && let Ok(id) = u128::from_str_radix(hex, 16)
                {
                    *field = json!(
                        BASE64_STANDARD
                            .encode(&id.to_be_bytes()[size_of::<u128>() - hex.len() / 2..])
                    );
                }
                decode_hex_ids(field);
            }
        }
        _ => {}
    }
}
