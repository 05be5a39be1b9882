//! Converts protobuf messages to JSON without losing the fields that the descriptors lack. Used to
//! compare replies, and to write the samples of `ferry verify`.

use prost::Message as _;
use prost_reflect::{
    DynamicMessage, MapKey, ReflectMessage as _, SerializeOptions, Value as Field,
};
use serde_json::{Map, Value, json};

/// The JSON key for the encoded bytes of a message that JSON cannot express, such as unknown
/// fields.
pub const UNKNOWN_FIELDS: &str = "(unknown fields)";

/// Converts `message` to JSON, leaving nothing out. `raw` formats the bytes under
/// [`UNKNOWN_FIELDS`]: a message's unknown fields, or the whole of a well-known type that has no
/// JSON form, such as an `Any` of an unknown type.
pub fn whole(
    mut message: DynamicMessage,
    options: &SerializeOptions,
    raw: fn(&[u8]) -> Value,
) -> Value {
    let kind = message.descriptor();
    let mut more = Map::new();
    if kind.package_name() != "google.protobuf" {
        let nested = |value: Field| match value {
            Field::Message(inner) => whole(inner, options, raw),
            _ => Value::Null,
        };
        for field in kind
            .fields()
            .filter(|field| value_kind(field).as_message().is_some())
        {
            let value = match message.take_field(&field) {
                None => continue,
                Some(Field::List(all)) => all.into_iter().map(nested).collect(),
                Some(Field::Map(all)) => all
                    .into_iter()
                    .map(|(key, value)| (key_text(&key), nested(value)))
                    .collect(),
                Some(one) => nested(one),
            };
            more.insert(field.name().to_owned(), value);
        }
        let mut unknown = Vec::new();
        message
            .take_unknown_fields()
            .for_each(|field| field.encode(&mut unknown));
        if !unknown.is_empty() {
            more.insert(UNKNOWN_FIELDS.into(), raw(&unknown));
        }
    }
    let json = message.serialize_with_options(serde_json::value::Serializer, options);
    let mut json = json.unwrap_or_else(|_| json!({UNKNOWN_FIELDS: raw(&message.encode_to_vec())}));
    if let Some(fields) = json.as_object_mut() {
        fields.extend(more);
    }
    json
}

/// Returns the type of `field`, or the type of its values if it is a map.
pub fn value_kind(field: &prost_reflect::FieldDescriptor) -> prost_reflect::Kind {
    match field.kind().as_message() {
        Some(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        _ => field.kind(),
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
