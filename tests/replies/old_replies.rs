//! Tests legacy clients of a method whose request and reply have both gained a list.

use serde_json::{Value, json};
use tonic::Code;

use crate::support::scripted::{Answer, Server, has_merged, ids, keys, plan};

const PROTO: &str = r#"
syntax = "proto3";
package files;
service Files { rpc Touch(Request) returns (Reply); }
message Request { string id = 1; repeated string ids = 2; }
message Status { int32 code = 1; string message = 2; }
message Part { string id = 1; Status status = 2; }
message Reply { Part result = 1; repeated Part results = 2; }
"#;
const TOUCH: &str = "selector: files.Files/Touch, batched_field: ids, lift: {fields: {id: ids}}, \
    reply: {subresponse_field: results, legacy: result, match: {key: {.: id}}, status_field: status, \
    status: {ok: [0], else: same}, missing: NOT_FOUND, independent: true}, apart_by: []";
const ATOMIC: &str = "on_error: {atomic: true, bisect: [INVALID_ARGUMENT]}";

fn touch(_: &str, asked: &Value) -> Answer {
    let mut ids = ids(asked);
    if ids.iter().any(|id| id == "invalid") {
        return Err(Code::InvalidArgument);
    }
    if let Some(id) = asked["id"].as_str() {
        return match id {
            "taken" => Err(Code::AlreadyExists),
            "absent" => Err(Code::NotFound),
            _ => Ok(json!({"result": {"id": id}})),
        };
    }
    ids.retain(|id| id != "absent");
    let part = |id: &String| match &**id {
        "taken" => json!({"id": id, "status": {"code": Code::AlreadyExists as i32}}),
        _ => json!({"id": id}),
    };
    Ok(json!({"results": Vec::from_iter(ids.iter().map(part))}))
}

async fn server() -> (Server, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let proto = folder.path().join("files.proto");
    std::fs::write(&proto, PROTO).unwrap();
    (Server::start(&proto, touch).await, folder)
}

/// Returns requests in both forms, one of which is a single-form request for `id`.
fn with(id: &str) -> [Value; 4] {
    [
        json!({"id": "a"}),
        json!({"ids": ["b"]}),
        json!({"id": id}),
        json!({"id": "c"}),
    ]
}

#[tokio::test]
async fn both_forms_get_their_direct_answers() {
    let (server, _folder) = server().await;
    for (rule, ids) in [
        (ATOMIC, ["d", "taken", "invalid"]),
        ("read: true, audit: true", ["a", "taken", "absent"]),
    ] {
        let ferry = server.behind(&[TOUCH, rule]).await;
        for id in ids {
            assert!(
                has_merged(&server.same(&ferry, "Touch", &with(id)).await),
                "{rule}: {id}"
            );
        }
        assert!(
            plan(&ferry)
                .await
                .to_string()
                .contains("gets its part in result")
        );
    }
}

#[tokio::test]
async fn a_lone_old_call_goes_unchanged() {
    let (server, _folder) = server().await;
    let ferry = server.behind(&[TOUCH]).await;
    let lone = keys("k", 1);
    assert_eq!(server.same(&ferry, "Touch", &lone).await, lone);
}

#[tokio::test]
async fn two_tiers_take_the_same_rule() {
    let (mut server, _folder) = server().await;
    let gateway = server.behind(&[TOUCH]).await;
    let upstream = std::mem::replace(&mut server.address, gateway.address);
    let sidecar = server.behind(&[TOUCH]).await;
    server.address = upstream;
    assert!(has_merged(
        &server.same(&sidecar, "Touch", &with("taken")).await
    ));
}
