//! Turns answers into JSON, and finds the fields in which two of them differ.

use ferry_layers::wire::{frame::STATUS_NAMES, rules::Audit};
use ferry_policy::compare::{Difference, differences, in_json};
use ferry_proxy::{telemetry::EXPLAIN, upstream::Replies};
use http::HeaderMap;
use prost_reflect::MessageDescriptor;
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

    /// How the `batched` answer differs from this one, beyond what is `allowed`.
    pub(super) fn differences(&self, batched: &Self, allowed: &Audit) -> Vec<Difference> {
        if batched.explained.contains("reason=doubt") {
            let (single, batched) = (json!("its own part"), json!("in doubt, and sent again"));
            return vec![Difference {
                field: "reply".into(),
                single,
                batched,
            }];
        }
        if self.status().0 == batched.status().0 {
            return differences(&self.fields, &batched.fields, allowed);
        }
        // All else follows from that.
        let whole = |(code, text): (&str, &str)| json!({"status": {"code": format!("{code} {text}").trim()}});
        differences(&whole(self.status()), &whole(batched.status()), allowed)
    }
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
            let all = single
                .differences(
                    &batched,
                    &Audit {
                        ignore: ignored,
                        tolerance: 0.0,
                    },
                )
                .into_iter();
            all.map(|it| it.field).collect::<Vec<_>>()
        };
        assert_eq!(
            fields(&["createTime"]),
            ["reply.books[0].name", "reply.books[1]", "reply.n"]
        );
        assert_eq!(fields(&["reply.books", "time"]), ["reply.n"]);
    }
}
