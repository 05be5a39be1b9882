//! Tests the role that each field of a batch's reply gets, and the source that `ferry check -v`
//! shows for it.

use super::batches::load_draft;
use crate::{Policy, describe};

/// Loads a policy for a write. `in_reply` and `in_part` declare the fields of the batch's reply and
/// of a part, and `reply` holds the rule's `reply` settings.
pub(super) fn policy(in_reply: &str, in_part: &str, reply: &str) -> Result<Policy, String> {
    let folder = tempfile::tempdir().unwrap();
    let proto = format!(
        "syntax = 'proto3'; package t; import 'google/rpc/status.proto'; import 'google/protobuf/timestamp.proto';
         service S {{ rpc Put(Row) returns (Row); rpc PutAll(Rows) returns (Reply); }}
         message Row {{ string id = 1; }} message Rows {{ repeated Row rows = 1; }}
         message Part {{ {in_part} }} message Reply {{ {in_reply} }}"
    );
    std::fs::write(folder.path().join("t.proto"), proto).unwrap();
    let yaml = format!(
        "version: 2\nupstream: db:1\ndescriptors: t.proto\n\
         methods: [{{selector: t.S/Put, call: t.S/PutAll, batched_field: rows, reply: {{{reply}}}}}]"
    );
    load_draft(&yaml, &folder.path().join("policy.yaml")).map_err(|faults| faults.to_string())
}

/// Returns the rows of the field table that `ferry check -v` prints, with ` | ` between the
/// columns.
fn table(policy: &Policy) -> Vec<String> {
    let text = describe(policy);
    let rows = text
        .lines()
        .filter_map(|line| line.strip_prefix("  field "));
    let columns = |row: &str| {
        let cells = row
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty());
        Vec::from_iter(cells).join(" | ")
    };
    rows.map(columns).collect()
}

#[test]
fn check_shows_each_field_of_a_split_reply() {
    let policy = policy(
        "repeated Part results = 1; string zone = 2; int32 error_count = 3;",
        "Row row = 1; string id = 2; google.rpc.Status f3 = 3; bool success = 4; int32 size = 5;",
        "subresponse_field: results, match: {key: {id: id}}, unwrap: row",
    );
    assert_eq!(
        table(&policy.unwrap()),
        [
            "results | parts | by the policy",
            "results.row | passed on",
            "results.id | key, dropped | by the policy",
            "results.f3 | status of its entry | by its standard type",
            "results.success | status of its entry | by its name, as a precaution",
            "results.size | dropped",
            "zone | dropped",
            "error_count | dropped",
        ]
    );
}

#[test]
fn a_code_and_its_text_share_one_row() {
    let policy = policy(
        "repeated Part results = 1;",
        "int32 code = 1; string error_message = 2; Row row = 3;",
        "subresponse_field: results, match: position, unwrap: row, status_field: ., \
         status: {code: [code], message: error_message}",
    );
    let text = describe(&policy.unwrap());
    assert_eq!(text.matches("\n  status ").count(), 1, "{text}");
    let expected = "; an error text in part.error_message fails its call with UNKNOWN";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn check_shows_each_field_of_a_copied_reply() {
    let fields = "string id = 1; int32 saved = 2; google.protobuf.Timestamp f3 = 3; int64 offset = 4; string zone = 5;";
    assert_eq!(
        table(
            &policy(
                fields,
                "",
                "drop: [zone, f3], counts: {saved: stored}, shared: [id]"
            )
            .unwrap()
        ),
        [
            "id | the same for all callers, passed on | by the policy",
            "saved | count of entries, dropped | by the policy",
            "f3 | dropped | by the policy",
            "offset | dropped",
            "zone | dropped | by the policy",
        ]
    );
}

#[test]
fn a_named_status_is_marked_until_its_successes_are_written() {
    for (status, is_marked) in [("", true), ("status: {ok: [0]}", false)] {
        let reply =
            format!("subresponse_field: results, unwrap: row, status_field: code, {status}");
        let policy = policy(
            "repeated Part results = 1;",
            "Row row = 1; int32 code = 2;",
            &reply,
        );
        let row = table(&policy.unwrap()).pop().unwrap();
        assert!(
            row.starts_with("results.code | status of its entry | by the policy"),
            "{row}"
        );
        assert_eq!(row.contains("lacks its ok values"), is_marked, "{row}");
    }
}
