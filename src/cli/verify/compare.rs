//! Turns answers into JSON, and finds the fields in which two of them differ.

use std::collections::BTreeSet;

use ferry_layers::wire::frame::STATUS_NAMES;
use ferry_proxy::{telemetry::EXPLAIN, upstream::Replies};
use http::HeaderMap;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::Status;

/// Headers of the transport, which say nothing about the answer.
const TRANSPORT: [&str; 6] = ["content-", "date", "grpc-", "server", "trailer", EXPLAIN];

/// What a caller got.
pub(super) struct Answer {
    /// `status`, `metadata` and `reply`.
    fields: Value,
    /// What ferry says that it did with the call.
    pub(super) explained: String,
}

/// A field whose value depends on batching.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    pub(super) field: String,
    pub(super) single: Value,
    pub(super) batched: Value,
}

impl Answer {
    /// The `result` of a call whose reply is of this type. The word `run` is replaced again by its
    /// placeholder, so that answers of different runs compare.
    pub(super) fn of(
        result: Result<Replies, Status>,
        reply: &MessageDescriptor,
        run: &str,
    ) -> Self {
        let (status, reply, metadata) = match result {
            Ok(replies) => {
                let reply = replies.messages.first().map(|bytes| in_json(bytes, reply));
                (Status::ok(""), reply, replies.metadata)
            }
            Err(status) => {
                let metadata = status.metadata().clone().into_headers();
                (status, None, metadata)
            }
        };
        let fields = json!({
            "status": {
                "code": STATUS_NAMES[status.code() as usize],
                "message": status.message(),
                "details": status.details().escape_ascii().to_string(),
            },
            "metadata": own(&metadata),
            "reply": reply,
        });
        let masked = fields.to_string().replace(run, crate::cli::service::RUN);
        let explained = metadata.get_all(EXPLAIN).iter().next_back();
        Self {
            fields: serde_json::from_str(&masked).unwrap_or(fields),
            explained: explained
                .and_then(|it| it.to_str().ok())
                .unwrap_or_default()
                .into(),
        }
    }

    /// The name of its status, and its message.
    pub(super) fn status(&self) -> (&str, &str) {
        let text = |key| self.fields["status"][key].as_str().unwrap_or_default();
        (text("code"), text("message"))
    }

    /// How the `batched` answer differs from this one, apart from the `ignored` fields.
    pub(super) fn differences(&self, batched: &Self, ignored: &[String]) -> Vec<Difference> {
        let mut all = Vec::new();
        if self.status().0 == batched.status().0 {
            walk("", &self.fields, &batched.fields, &mut all);
        } else {
            // All else follows from that.
            let whole = |(code, message): (&str, &str)| json!(format!("{code} {message}").trim());
            let (single, batched) = (whole(self.status()), whole(batched.status()));
            walk("status.code", &single, &batched, &mut all);
        }
        all.retain(|it| !ignored.iter().any(|pattern| is_within(&it.field, pattern)));
        all
    }
}

impl Difference {
    /// Whether programs rarely depend on it: the text and details of an error, or metadata.
    pub(super) fn is_minor(&self) -> bool {
        !self.field.starts_with("reply") && self.field != "status.code"
    }
}

/// The message in JSON, or its bytes if the descriptors do not suffice.
fn in_json(bytes: &[u8], kind: &MessageDescriptor) -> Value {
    let options = SerializeOptions::new().use_proto_field_name(true);
    let raw = |bytes: &[u8]| json!(bytes.escape_ascii().to_string());
    let Ok(message) = DynamicMessage::decode(kind.clone(), bytes) else {
        return raw(bytes);
    };
    let json = message.serialize_with_options(serde_json::value::Serializer, &options);
    let mut json = json.unwrap_or_else(|_| raw(bytes));
    let mut unknown = Vec::new();
    message
        .unknown_fields()
        .for_each(|it| it.encode(&mut unknown));
    if let (Some(fields), false) = (json.as_object_mut(), unknown.is_empty()) {
        fields.insert("(unknown fields)".into(), raw(&unknown));
    }
    json
}

fn own(metadata: &HeaderMap) -> Value {
    let is_own =
        |name: &&http::HeaderName| !TRANSPORT.iter().any(|it| name.as_str().starts_with(it));
    let values = |name| {
        let values = metadata.get_all(name).iter();
        let values: Vec<_> = values
            .map(|it| String::from_utf8_lossy(it.as_bytes()))
            .collect();
        values.join(", ")
    };
    let own = metadata.keys().filter(is_own);
    own.map(|name| (name.to_string(), values(name))).collect()
}

fn walk(path: &str, single: &Value, batched: &Value, all: &mut Vec<Difference>) {
    match (single, batched) {
        (Value::Object(one), Value::Object(other)) => {
            for key in one.keys().chain(other.keys()).collect::<BTreeSet<_>>() {
                let path = format!("{path}.{key}");
                walk(
                    path.trim_start_matches('.'),
                    &single[key],
                    &batched[key],
                    all,
                );
            }
        }
        (Value::Array(one), Value::Array(other)) => {
            for i in 0..one.len().max(other.len()) {
                walk(&format!("{path}[{i}]"), &single[i], &batched[i], all);
            }
        }
        _ if single == batched => {}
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
    fn differences_are_found_by_field_and_ignored_by_name_at_any_depth() {
        let answer = |reply| Answer {
            fields: json!({"status": {"code": "OK"}, "reply": reply}),
            explained: String::new(),
        };
        let single = answer(json!({"books": [{"name": "a", "create_time": 1}], "n": 1}));
        let batched = answer(json!({"books": [{"name": "b", "create_time": 2}, {}]}));
        let fields = |ignored: &[&str]| {
            let ignored: Vec<_> = ignored.iter().map(ToString::to_string).collect();
            let all = single.differences(&batched, &ignored).into_iter();
            all.map(|it| it.field).collect::<Vec<_>>()
        };
        assert_eq!(
            fields(&["createTime"]),
            ["reply.books[0].name", "reply.books[1]", "reply.n"]
        );
        assert_eq!(fields(&["reply.books", "time"]), ["reply.n"]);
    }
}
