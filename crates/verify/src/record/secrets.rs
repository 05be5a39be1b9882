//! Replaces the secrets in a recorded request with stand-ins, for the `Recorder`. This module does
//! no IO.
//!
//! Equal secrets get equal stand-ins, so the samples share a batch exactly where the calls could.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ferry_draft::vocabulary::{is_idempotency_key, may_be_secret};
use prost::Message as _;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, MapKey, MessageDescriptor, ReflectMessage as _, Value,
};

/// The most nested `Any` messages that are opened, so that a request cannot exhaust the stack.
const MAX_OPEN_ANYS: usize = 3;

/// The part of `google.protobuf.FieldOptions` that marks a secret. A service's own copy of that
/// type may be too old to have the field.
#[derive(prost::Message)]
struct FieldOptions {
    #[prost(bool, tag = "16")]
    debug_redact: bool,
}

/// Why a value is taken for a secret, from the weakest reason to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Secrecy {
    None,
    /// It lies in a field that is named like a secret. That says nothing about a flag or an enum,
    /// such as `has_password`.
    Named,
    /// It lies in a field with the option `debug_redact`.
    Marked,
}

impl Secrecy {
    fn of_name(name: &str) -> Self {
        if may_be_secret(name) && !is_idempotency_key(name) {
            Self::Named
        } else {
            Self::None
        }
    }

    fn of_field(field: &FieldDescriptor) -> Self {
        let options = FieldOptions::decode(&field.options().encode_to_vec()[..]);
        if options.is_ok_and(|options| options.debug_redact) {
            Self::Marked
        } else {
            Self::of_name(field.name())
        }
    }
}

/// The secrets that have been found in the recorded requests.
#[derive(Default)]
pub(super) struct Secrets {
    /// The number in each secret's stand-in.
    numbers: BTreeMap<String, u16>,
    /// The full names of the fields in which they were found.
    pub(super) fields: BTreeSet<String>,
    replacements: usize,
    /// The number of `Any` messages around the current value.
    open_anys: usize,
}

/// Returns whether `text` contains a bearer token or a JWT.
pub(super) fn has_token(text: &str) -> bool {
    text.contains("Bearer ") || text.contains("eyJhbGci")
}

impl Secrets {
    /// Returns `message`, of the type `kind`, with stand-ins for its secrets. Returns `None` if it
    /// has none, or cannot be decoded.
    pub(super) fn replaced_in(
        &mut self,
        message: &[u8],
        kind: &MessageDescriptor,
    ) -> Option<Bytes> {
        let mut decoded = DynamicMessage::decode(kind.clone(), message).ok()?;
        let before = self.replacements;
        self.replace_fields(&mut decoded, Secrecy::None);
        (self.replacements > before).then(|| decoded.encode_to_vec().into())
    }

    fn replace_fields(&mut self, message: &mut DynamicMessage, outer: Secrecy) {
        if message.descriptor().full_name() == "google.protobuf.Any" {
            return self.replace_packed(message, outer);
        }
        if outer != Secrecy::None {
            self.replacements += message.take_unknown_fields().count();
        }
        // A pair such as {key: "password", value: "..."} names its value.
        let labels = ["key", "name"].into_iter();
        let labels = labels.filter_map(|name| message.get_field_by_name(name));
        let of_pair = labels
            .filter_map(|label| label.as_str().map(Secrecy::of_name))
            .max();
        for (field, value) in message.fields_mut() {
            let of_pair = of_pair.filter(|_| field.name() == "value");
            let own = Secrecy::of_field(&field).max(of_pair.unwrap_or(Secrecy::None));
            let before = self.replacements;
            self.replace(value, own.max(outer));
            let is_origin =
                own != Secrecy::None || field.kind().as_message().is_none() || field.is_map();
            if self.replacements > before && outer == Secrecy::None && is_origin {
                self.fields.insert(field.full_name().to_owned());
            }
        }
    }

    /// Replaces the secrets in the message that `any` holds. If its type is unknown and the whole of
    /// it is secret, empties it.
    fn replace_packed(&mut self, any: &mut DynamicMessage, outer: Secrecy) {
        let url = any.get_field_by_name("type_url");
        let name = url
            .as_ref()
            .and_then(|url| url.as_str()?.rsplit('/').next());
        let kind = name.and_then(|name| any.descriptor().parent_pool().get_message_by_name(name));
        let Some(Value::Bytes(packed)) = any.get_field_by_name_mut("value") else {
            return;
        };
        match kind.and_then(|kind| DynamicMessage::decode(kind, &packed[..]).ok()) {
            Some(mut inner) if self.open_anys < MAX_OPEN_ANYS => {
                self.open_anys += 1;
                self.replace_fields(&mut inner, outer);
                self.open_anys -= 1;
                *packed = inner.encode_to_vec().into();
            }
            _ if outer != Secrecy::None => {
                self.replacements += 1;
                packed.clear();
            }
            _ => {}
        }
    }

    fn replace(&mut self, value: &mut Value, secrecy: Secrecy) {
        match value {
            Value::Message(inner) => self.replace_fields(inner, secrecy),
            Value::List(elements) => {
                for element in elements {
                    self.replace(element, secrecy);
                }
            }
            Value::Map(entries) => {
                for (key, entry) in entries {
                    let of_key = match key {
                        MapKey::String(name) => Secrecy::of_name(name),
                        _ => Secrecy::None,
                    };
                    self.replace(entry, secrecy.max(of_key));
                }
            }
            Value::String(text) if has_token(text) => self.stand_in(value),
            Value::Bool(_) | Value::EnumNumber(_) if secrecy != Secrecy::Marked => {}
            _ if secrecy != Secrecy::None => self.stand_in(value),
            _ => {}
        }
    }

    fn stand_in(&mut self, value: &mut Value) {
        self.replacements += 1;
        let next = u16::try_from(self.numbers.len() + 1).unwrap_or(u16::MAX);
        let number = *self.numbers.entry(format!("{value:?}")).or_insert(next);
        *value = match value {
            Value::String(_) => Value::String(format!("redacted-{number}")),
            Value::Bytes(_) => Value::Bytes(format!("redacted-{number}").into()),
            Value::I32(_) => Value::I32(number.into()),
            Value::I64(_) => Value::I64(number.into()),
            Value::U32(_) => Value::U32(number.into()),
            Value::U64(_) => Value::U64(number.into()),
            Value::F32(_) => Value::F32(number.into()),
            Value::F64(_) => Value::F64(number.into()),
            Value::Bool(_) => Value::Bool(false),
            Value::EnumNumber(_) => Value::EnumNumber(0),
            Value::Message(_) | Value::List(_) | Value::Map(_) => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ferry_policy::Descriptors;
    use serde_json::json;

    use super::*;
    use crate::samples::message::{from_json, to_json};

    const PROTO: &str = "syntax = 'proto3'; package a;
        import 'google/protobuf/any.proto'; import 'google/protobuf/struct.proto';
        service B { rpc Put(User) returns (User); }
        message User {
            string id = 1; string password = 2; int64 card = 3 [debug_redact = true];
            bool has_password = 4; string page_token = 5; string idempotency_token = 6;
            Pair credentials = 7; repeated Pair pairs = 8; map<string, string> labels = 9;
            google.protobuf.Struct extra = 10; google.protobuf.Any packed = 11;
        }
        message Pair { string key = 1; string value = 2; }";

    fn saved(request: &serde_json::Value) -> serde_json::Value {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a.proto");
        fs::write(&path, PROTO).unwrap();
        let descriptors = Descriptors::of(&[path], None).unwrap();
        let kind = descriptors.method("a.B/Put").unwrap().input();
        let message = from_json(request, &kind).unwrap();
        let replaced = Secrets::default().replaced_in(&message, &kind);
        to_json(replaced.as_deref().unwrap_or(&message), &kind)
    }

    #[test]
    fn a_secret_is_replaced_wherever_it_lies() {
        for request in [
            json!({"password": "4242"}),
            json!({"card": "4242"}),
            json!({"id": "Bearer 4242"}),
            json!({"credentials": {"key": "4242", "(unknown fields)": "GJIh"}}),
            json!({"pairs": [{"key": "api-key", "value": "4242"}]}),
            json!({"labels": {"db.password": "4242"}}),
            json!({"extra": {"login": {"secret": "4242"}}}),
            json!({"packed": {"@type": "type.googleapis.com/a.User", "password": "4242"}}),
        ] {
            let text = saved(&request).to_string();
            assert!(
                !text.contains("4242") && !text.contains("unknown"),
                "{text}"
            );
        }
    }

    #[test]
    fn other_values_stay() {
        let request = json!({
            "id": "a", "has_password": true, "page_token": "b", "idempotency_token": "c",
            "pairs": [{"key": "color", "value": "d"}], "labels": {"color": "e"},
        });
        assert_eq!(saved(&request), request);
    }

    #[test]
    fn equal_secrets_get_equal_stand_ins() {
        let pairs = ["a", "b", "a"].map(|value| json!({"key": "token", "value": value}));
        let saved = saved(&json!({"pairs": pairs}));
        assert_eq!(saved["pairs"][0], saved["pairs"][2]);
        assert_ne!(saved["pairs"][0], saved["pairs"][1]);
    }
}
