//! Tests when ferry suspends a method's merging and when it resumes.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tonic::Code;

use crate::support::{
    admin, policies,
    process::Sidecar,
    root,
    scripted::{
        BY_KEY, BY_POSITION, CREATE, GET, Server, echo, has_merged, ids, keys, why_not_merging,
    },
    until,
};

#[tokio::test]
async fn a_fixed_limit_batches_its_first_burst() {
    let server = Server::of_each(echo, |_| {}).await;
    let ferry = Sidecar::with_policy(&policies::newest(&format!(
        "upstream: {{endpoints: [http://{}], limit: {{algorithm: fixed, max: 1}}}}\n\
         descriptors: [{}]\nmethods: [{{{CREATE}, {BY_KEY}, queue: {{max_wait: 1m}}}}]",
        server.address, server.descriptors
    )))
    .await;
    assert!(has_merged(
        &server.same(&ferry, "Create", &keys("k", 30)).await
    ));
}

#[tokio::test]
async fn a_write_in_doubt_is_not_resent() {
    let server = Server::of_each(|_, _| echo("k0", true), |_| {}).await;
    let ferry = server.behind(&[CREATE, BY_KEY]).await;
    for _ in 0..2 {
        let answers = server.ask(ferry.address, "Create", &keys("k", 4)).await;
        assert_eq!(
            (answers, server.take_seen().len()),
            (vec![Err(Code::Internal); 4], 1)
        );
    }
    assert!(why_not_merging(&ferry).await.contains("for a while"));
    assert!(!has_merged(
        &server.same(&ferry, "Create", &keys("k", 4)).await
    ));
    let suspended =
        admin::metric(ferry.admin, "ferry_merging_suspended_calls_total", "doubt").await;
    assert_eq!(suspended, 4.0);
    assert_eq!(admin::post(ferry.admin, "/reload", "").await.0, 200);
    assert_eq!(why_not_merging(&ferry).await, "");
}

#[tokio::test]
async fn an_unknown_field_suspends_merging() {
    let older = root().join("tests/proto/records.proto");
    for (name, method, answer, calls) in [
        ("Get", GET, Ok(json!({})), 5),
        ("Create", CREATE, Err(Code::Internal), 1),
    ] {
        let (mut server, _folder) = Server::of_pages(|_, asked| {
            Ok(match asked.get("ids") {
                Some(_) => {
                    json!({"records": vec![json!({}); ids(asked).len()], "served_by": "new"})
                }
                None => json!({}),
            })
        })
        .await;
        server.descriptors = older.display().to_string();
        let ferry = server.behind(&[method, BY_POSITION]).await;
        let answers = server.ask(ferry.address, name, &keys("k", 4)).await;
        assert_eq!(
            (answers, server.take_seen().len()),
            (vec![answer; 4], calls)
        );
        ferry
            .until_said("field 3 outside the callers' own parts")
            .await;
    }
}

#[tokio::test]
async fn a_wrong_twin_costs_three_batches() {
    let is_broken = Arc::new(Mutex::new(true));
    let own = Arc::clone(&is_broken);
    let record = move |id: &str, is_batch| {
        if is_batch && *own.lock().unwrap() {
            Err(Code::FailedPrecondition)
        } else {
            echo(id, false)
        }
    };
    let server = Server::of_each(record, |_| {}).await;
    let ferry = server
        .behind(&[CREATE, BY_POSITION, "lone_call: batched"])
        .await;
    for (calls, code) in [(1, Code::FailedPrecondition), (4, Code::Unknown)] {
        let answers = server.ask(ferry.address, "Create", &keys("k", calls)).await;
        assert_eq!(answers, vec![Err(code); calls]);
    }
    // A single call succeeds, so this is no outage.
    server.same(&ferry, "Create", &keys("k", 1)).await;
    // A retry of a failed write would go unbatched, so these rounds have new keys.
    server.ask(ferry.address, "Create", &keys("a", 4)).await;
    server.same(&ferry, "Create", &keys("b", 4)).await;
    ferry.until_said("FAILED_PRECONDITION; see on_error").await;
    *is_broken.lock().unwrap() = false;
    until("it merges again", async || {
        has_merged(&server.same(&ferry, "Create", &keys("k", 4)).await)
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn overload_does_not_end_batching() {
    // All calls fail, or only batches do.
    for (code, largest) in [
        (Code::Unavailable, 0),
        (Code::ResourceExhausted, 0),
        (Code::ResourceExhausted, 1),
    ] {
        let answer = move |_: &str, asked: &Value| {
            if ids(asked).len() > largest {
                Err(code)
            } else {
                Ok(json!({"records": [{}]}))
            }
        };
        let server = Server::of_records(answer).await;
        let ferry = server.behind(&[GET, BY_POSITION]).await;
        for _ in 0..20 {
            server.ask(ferry.address, "Get", &keys("k", 20)).await;
        }
        let entries = server.take_seen().iter().flat_map(ids).count();
        assert!((400..=480).contains(&entries), "{entries}");
        assert_eq!(why_not_merging(&ferry).await, "");
    }
}

#[tokio::test]
async fn keys_reach_into_a_whole_entry() {
    let server = Server::of_records(|_, _| Ok(json!({}))).await;
    let ferry = server.behind(&[
        "selector: records.Records/Put, call: records.Records/PutAll, batched_field: records",
        "lift: {fields: {record: records}}, entry_key: [id], on_duplicate_key: next_batch, require: [body]",
        "lone_call: batched",
    ]).await;
    let asked = [("a", "x"), ("a", "y"), ("b", "x"), ("c", "")]
        .map(|(id, body)| json!({"record": {"id": id, "body": body}}));
    let answers = server.ask(ferry.address, "Put", &asked).await;
    assert_eq!(
        answers,
        [
            Ok(json!({})),
            Ok(json!({})),
            Ok(json!({})),
            Err(Code::InvalidArgument)
        ]
    );
    let seen = server.take_seen();
    assert!(
        seen.len() == 2
            && seen
                .iter()
                .filter_map(|request| request.get("records"))
                .all(|records| records[0]["id"] != records[1]["id"]),
        "{seen:?}"
    );
}
