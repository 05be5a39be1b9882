//! Tests how `ferry record` saves writes in their single and batch forms, and the reads that it
//! adds for the written records.

use super::*;

const HEAD: &str = "syntax = 'proto3'; package m; message Done {}";
const SERVICE: &str =
    "service S { rpc SaveSeat(Save) returns (Done); rpc GetSeat(Get) returns (Seat); }";
const TYPES: &str = "message Seat { string holder_id = 1; uint64 node_id = 2; }
    message Get { string realm = 1; string holder_id = 2; }";
const LIST: &str = "message Save { string realm = 1; repeated Seat seats = 4; }";
const SINGLE: &str = "message Save { string realm = 1; string holder_id = 2; uint64 node_id = 3; }";
const RULE: &str = "selector: m.S/SaveSeat, batched_field: seats, entry_key: [holder_id, node_id]";

fn proto(request: &str) -> String {
    [HEAD, SERVICE, TYPES, request].join("\n")
}

/// Starts a server that rejects requests without the `needed` field. Returns a desk whose policy
/// has `rule` in observe mode.
async fn desk_for(proto: &str, rule: &str, needed: &'static str) -> Desk {
    let desk = Desk::new();
    desk.write("server.proto", proto);
    let pool = described::compiled(&desk.0.path().join("server.proto"));
    let address = described::serve(&pool, "m.S", move |_, asked, _| {
        if asked.has_field_by_name(needed) {
            Code::Ok
        } else {
            Code::InvalidArgument
        }
    })
    .await;
    desk.write(
        "policy.yaml",
        &format!("version: 2\nupstream: {address}\ndescriptors: server.proto\nmethods: [{{mode: observe, {rule}}}]\n"),
    );
    desk
}

/// Records a client that uses this `proto` and sends `requests` to the service's first method.
/// Returns the summary.
async fn record(desk: &Desk, proto: &str, requests: &[Value]) -> String {
    desk.write("client.proto", proto);
    let pool = described::compiled(&desk.0.path().join("client.proto"));
    let method = pool
        .get_service_by_name("m.S")
        .unwrap()
        .methods()
        .next()
        .unwrap();
    let path = format!("/m.S/{}", method.name());
    let recording = Recording::start(desk).await;
    for request in requests {
        let message = encoded(&pool, method.input().full_name(), request.clone());
        recording.line.ask(with(&path, &[]), framed(&message)).await;
    }
    recording.stop().await
}

fn saved_requests(desk: &Desk) -> Vec<Value> {
    let request = |line| serde_json::from_str::<Value>(line).unwrap()["request"].take();
    let text = desk.read("samples.jsonl");
    text.lines().map(request).collect()
}

fn single(holder: &str) -> Value {
    json!({"realm": "eu", "holder_id": holder, "node_id": "7"})
}

fn read(holder: &str) -> Value {
    json!({"realm": "eu", "holder_id": holder})
}

#[tokio::test]
async fn the_advice_for_another_form_gives_a_rule_that_records_it() {
    let calls = ["a", "b", "c", "d"].map(single);
    // The first server refuses the old form, and the second accepts it.
    for needed in ["seats", "realm"] {
        let desk = desk_for(&proto(LIST), RULE, needed).await;
        let summary = record(&desk, &proto(SINGLE), &calls).await;
        assert!(summary.contains("clients send another form"), "{summary}");
        let between = |start, end| {
            summary
                .split_once(start)
                .unwrap()
                .1
                .split_once(end)
                .unwrap()
                .0
        };
        let renamed = format!("message {} ", between("rename its request to ", "."));
        desk.write(
            between("Copy the clients' .proto to ", ","),
            &proto(SINGLE)
                .replace(SERVICE, "")
                .replace("message Save ", &renamed),
        );
        let policy = desk.read("policy.yaml");
        let head = policy.split_once("descriptors:").unwrap().0;
        let keys = between("\n\n", "\nNext: ferry record");
        desk.write("policy.yaml", &format!("{head}{keys}    mode: observe\n"));
        desk.succeeds("check --policy policy.yaml").await;

        desk.write("samples.jsonl", "");
        let summary = record(&desk, &proto(SINGLE), &calls).await;
        assert!(summary.contains("4 samples, which is enough"), "{summary}");
        assert_eq!(
            saved_requests(&desk)[..2],
            [single("{{run}}-r1-0"), read("{{run}}-r1-0")]
        );
    }
}

#[tokio::test]
async fn a_newer_client_has_no_other_form() {
    let desk = desk_for(&proto(LIST), RULE, "realm").await;
    let newer = proto(&LIST.replace('}', "string note = 5; }"));
    let calls = [json!([]), json!([{"holder_id": "a"}])]
        .map(|seats| json!({"realm": "eu", "note": "new", "seats": seats}));
    let summary = record(&desk, &newer, &calls).await;
    assert!(
        summary.contains("2 samples, but") && !summary.contains("lift:"),
        "{summary}"
    );
}

#[tokio::test]
async fn both_forms_of_one_request_get_new_keys_and_reads() {
    let both = proto(&SINGLE.replace('}', "repeated Seat seats = 4; }"));
    let rule =
        format!("{RULE}, lift: {{from: Save, fields: {{holder_id: holder_id, node_id: node_id}}}}");
    let desk = desk_for(&both, &rule, "realm").await;
    let list = |holder| json!({"realm": "eu", "seats": [{"holder_id": holder, "node_id": "7"}]});
    record(&desk, &both, &[single("a"), list("b")]).await;
    let (first, second) = ("{{run}}-r1-0", "{{run}}-r3-0");
    assert_eq!(
        saved_requests(&desk),
        [single(first), read(first), list(second), read(second)]
    );
}

#[tokio::test]
async fn a_key_that_ends_in_an_ordinal_gets_a_new_scope() {
    let proto = format!(
        "{HEAD} service S {{ rpc MarkCursor(One) returns (Done); rpc MarkCursors(Many) returns (Done);
           rpc ReadCursor(Get) returns (Cursor); }}
         message Cursor {{ string feed = 1; uint32 lane = 2; uint32 at = 3; }}
         message One {{ string reader = 1; Cursor cursor = 2; }}
         message Many {{ string reader = 1; repeated Cursor cursors = 2; }}
         message Get {{ string reader = 1; string feed = 2; uint32 lane = 3; }}"
    );
    let rule = "selector: m.S/MarkCursor, call: m.S/MarkCursors, batched_field: cursors, \
        lift: {fields: {cursor: cursors}}, share: {reader: reader}, entry_key: [feed, lane]";
    let desk = desk_for(&proto, rule, "reader").await;
    let first = |reader| json!({"reader": reader, "cursor": {"feed": "news", "at": 9}});
    let second = |reader| json!({"reader": reader, "cursor": {"feed": "news", "lane": 1, "at": 8}});
    record(&desk, &proto, &[first("mail"), second("mail")]).await;
    let reader = "mail-{{run}}";
    assert_eq!(
        saved_requests(&desk),
        [
            first(reader),
            json!({"reader": reader, "feed": "news"}),
            second(reader),
            json!({"reader": reader, "feed": "news", "lane": 1}),
        ]
    );
}
