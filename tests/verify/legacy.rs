//! Tests how `verify` checks a `lift`, for a request that has both a list and the fields of one
//! entry.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prost_reflect::{DynamicMessage, ReflectMessage as _};
use serde_json::{Value, json};
use tonic::Code;

use super::{Desk, VERIFY};
use crate::support::described;

const PROTO: &str = "syntax = 'proto3'; package t;
    service S { rpc SaveRoute(Save) returns (Saved); rpc GetRoute(Id) returns (Route); }
    message Id { string id = 1; } message Saved {}
    message Route { string id = 1; int32 ttl = 2; bool pinned = 3; }
    message Save { OLD repeated Route routes = 4; }";
const OLD: &str = "string id = 1; int32 ttl = 2; bool pinned = 3;";
const SAMPLES: &str = r#"{"method": "SaveRoute", "recorded": true, "request": {"id": "{{run}}-a", "ttl": 5}}
{"method": "GetRoute", "reads_back": true, "request": {"id": "a"}}
{"method": "SaveRoute", "recorded": true, "request": {"routes": [{"id": "{{run}}-b", "ttl": 6}]}}
{"method": "GetRoute", "reads_back": true, "request": {"id": "{{run}}-b"}}
{"method": "SaveRoute", "recorded": true, "request": {"routes": [{"id": "{{run}}-c", "ttl": 7}]}}"#;

/// What the server does with a legacy call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Legacy {
    Same,
    Ignores,
    DefaultsTtl,
    DropsPinned,
    OnlyCreates,
    RemovesOthers,
    KeepsExisting,
    KeepsIfAsked,
    Patches,
    /// The server's request no longer has the legacy fields, so the call fails.
    Gone,
}

async fn staged(legacy: Legacy, from: &str) -> Desk {
    let desk = Desk::new();
    let old = match legacy {
        Legacy::Gone => String::new(),
        Legacy::KeepsIfAsked => format!("{OLD} bool keep = 5;"),
        _ => OLD.to_owned(),
    };
    desk.write("t.proto", &PROTO.replace("OLD", &old));
    desk.write(
        "old.proto",
        &format!("syntax = 'proto3'; package t; message Old {{ {OLD} }}"),
    );
    let routes = Arc::new(Mutex::new(BTreeMap::<String, Value>::new()));
    let answer = move |method: &str, asked: &DynamicMessage, reply: &mut DynamicMessage| {
        let (mut asked, mut routes) = (json!(asked), routes.lock().unwrap());
        let id = asked["id"].to_string();
        if method == "GetRoute" {
            let Some(route) = routes.get(&id) else {
                return Code::NotFound;
            };
            *reply = DynamicMessage::deserialize(reply.descriptor(), route).unwrap();
        } else if let Some(list) = asked["routes"].as_array() {
            routes.extend(
                list.iter()
                    .map(|route| (route["id"].to_string(), route.clone())),
            );
        } else {
            let keeps = asked.as_object_mut().unwrap().remove("keep").is_some();
            match legacy {
                Legacy::Ignores => return Code::Ok,
                Legacy::Gone => return Code::InvalidArgument,
                Legacy::OnlyCreates if routes.contains_key(&id) => return Code::AlreadyExists,
                Legacy::DefaultsTtl if asked["ttl"].is_null() => asked["ttl"] = json!(60),
                Legacy::DropsPinned => asked["pinned"] = json!(false),
                Legacy::RemovesOthers => routes.clear(),
                Legacy::KeepsExisting if routes.contains_key(&id) => return Code::Ok,
                Legacy::KeepsIfAsked if keeps && routes.contains_key(&id) => return Code::Ok,
                Legacy::Patches if asked["ttl"].is_null() && routes.contains_key(&id) => {
                    asked["ttl"] = routes[&id]["ttl"].clone();
                }
                _ => {}
            }
            routes.insert(id, asked);
        }
        Code::Ok
    };
    let pool = described::compiled(&desk.0.path().join("t.proto"));
    let address = described::serve(&pool, "t.S", answer).await;
    let policy = format!(
        "version: 2
upstream: http://{address}
descriptors: [t.proto, old.proto]
methods:
  - selector: t.S/SaveRoute
    mode: observe
    batched_field: routes
    # A guess.
    lift:
      {from}
      fields: {{id: id, ttl: ttl, pinned: pinned}}
    apart_by: [id]
    window: {{max_entries: 8}}
    on_error: {{atomic: true}}
"
    );
    desk.write("policy.yaml", &policy);
    desk.write("samples.jsonl", SAMPLES);
    desk
}

/// Runs `verify --write`, checks the rule, and returns the output.
async fn written(desk: &Desk, mode: &str, has_lift: bool) -> String {
    let out = desk.succeeds(&format!("{VERIFY} --write")).await.out;
    let text = desk.read("policy.yaml");
    let policy: Value = serde_yaml::from_str(&text).unwrap();
    let rule = &policy["methods"][0];
    assert_eq!(rule["mode"], mode, "{out}");
    assert_eq!(rule["lift"].is_object(), has_lift, "{out}");
    assert!(text.contains("A guess"), "{text}");
    out
}

#[tokio::test]
async fn a_right_lift_is_enforced() {
    let desk = staged(Legacy::Same, "").await;
    let out = written(&desk, "enforce", true).await;
    assert!(out.contains("legacy calls are equivalent"), "{out}");
    desk.succeeds(&format!("{VERIFY} --strict")).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_wrong_lift_is_removed_and_lists_still_merge() {
    for legacy in [
        Legacy::Ignores,
        Legacy::DefaultsTtl,
        Legacy::DropsPinned,
        Legacy::OnlyCreates,
        Legacy::RemovesOthers,
        Legacy::KeepsExisting,
        Legacy::Patches,
    ] {
        let desk = staged(legacy, "").await;
        let ran = desk.run(VERIFY, &[]).await;
        assert!(
            ran.code == 1 && ran.out.contains("DIFFERENT"),
            "{legacy:?}: {}{}",
            ran.out,
            ran.told
        );
        let out = written(&desk, "enforce", false).await;
        assert!(
            out.contains("1 of 3 recorded calls would not merge"),
            "{out}"
        );
    }
}

#[tokio::test]
async fn the_legacy_form_is_derived_from_a_list() {
    let desk = staged(Legacy::DefaultsTtl, "").await;
    desk.write(
        "samples.jsonl",
        &Vec::from_iter(SAMPLES.lines().skip(2)).join("\n"),
    );
    written(&desk, "enforce", false).await;
}

#[tokio::test]
async fn a_lift_stays_observed_without_a_read_back() {
    let desk = staged(Legacy::Same, "").await;
    desk.write(
        "samples.jsonl",
        &Vec::from_iter(SAMPLES.lines().step_by(2)).join("\n"),
    );
    written(&desk, "observe", true).await;
}

#[tokio::test]
async fn the_server_need_not_know_the_owners_legacy_message() {
    let out = written(&staged(Legacy::Gone, "from: Old").await, "enforce", true).await;
    assert!(out.contains("are converted"), "{out}");
}

#[tokio::test]
async fn the_owners_wrong_lift_stays_observed() {
    written(
        &staged(Legacy::DefaultsTtl, "from: Save").await,
        "observe",
        true,
    )
    .await;
}

#[tokio::test]
async fn an_option_of_only_the_legacy_form_refutes_the_lift() {
    let desk = staged(Legacy::KeepsIfAsked, "").await;
    let asking = r#"{"method": "SaveRoute", "recorded": true, "request": {"id": "{{run}}-d", "ttl": 8, "keep": true}}"#;
    desk.write("samples.jsonl", &format!("{SAMPLES}\n{asking}"));
    let out = desk.succeeds(&format!("{VERIFY} --write")).await.out;
    assert!(
        out.contains("second write") && !desk.read("policy.yaml").contains("lift:"),
        "{out}"
    );
}
