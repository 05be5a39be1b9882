//! Tests what `verify` writes for a read whose reply leaves out absent records.

use serde_json::json;
use tonic::Code;

use super::claims::{staged, written};

const PROTO: &str = "service S { rpc GetAll(Ids) returns (Rows); }
    message Ids { repeated string ids = 1; }
    message Row { string id = 1; string text = 2; } message Rows { repeated Row rows = 1; }";
const RULE: &str =
    "selector: t.S/GetAll\nbatched_field: ids\nread: true\nreply: {subresponse_field: rows}";
const STORED: [&str; 3] = ["a", "b", "c"];

#[tokio::test]
async fn a_read_that_fails_only_if_it_finds_nothing_is_resent_for_a_missing_part() {
    let desk = staged(PROTO, RULE, |_, asked| {
        let ids = asked["ids"].as_array().cloned().unwrap_or_default();
        let found = STORED.iter().filter(|id| ids.contains(&json!(id)));
        let rows = Vec::from_iter(found.map(|id| json!({"id": id, "text": format!("of {id}")})));
        if rows.is_empty() {
            return Err(Code::NotFound);
        }
        Ok(json!({"rows": rows}))
    })
    .await;
    let samples = STORED.map(|id| {
        format!(
            "{}\n",
            json!({"method": "GetAll", "request": {"ids": [id]}})
        )
    });
    desk.write("samples.jsonl", &samples.concat());
    let (rule, out) = written(&desk, "").await;
    assert_eq!(rule["mode"], "enforce", "{out}");
    assert_eq!(rule["reply"]["match"], json!({"key": {".": "id"}}), "{out}");
    assert_eq!(rule["reply"]["missing"], "alone", "{out}");
}
