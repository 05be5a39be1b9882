//! Tests when ferry suspends a method's merging and when it resumes, and how it tests guessed keys.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::{Value, json};
use tonic::Code;

use crate::support::{
    admin, policies,
    process::Sidecar,
    root,
    scripted::{
        Answer, BY_KEY, BY_POSITION, CREATE, GET, Server, echo, has_merged, ids, keys,
        why_not_merging,
    },
    until,
};

const NO_MATCH: &str = "reply: {subresponse_field: records}";
const INFERRED: &str = "reply: {subresponse_field: records, match: {key: {.: id}, inferred: true}}";

/// Answers k0 with the id k1 and k1 with k0, and likewise for each further pair.
fn partner(id: &str, _: bool) -> Answer {
    Ok(json!({"id": format!("k{}", id[1..].parse::<u8>().unwrap() ^ 1)}))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_result_is_not_taken_for_a_key() {
    for (reply, merges) in [(NO_MATCH, true), (INFERRED, false)] {
        let server = Server::of_each(partner, |_| {}).await;
        let ferry = server.behind(&[GET, reply]).await;
        for _ in 0..2 {
            server.same(&ferry, "Get", &keys("k", 40)).await;
        }
        assert_eq!(
            has_merged(&server.same(&ferry, "Get", &keys("k", 40)).await),
            merges
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_true_echo_reorders() {
    for (name, method, reply) in [
        ("Get", GET, INFERRED),
        ("Get", GET, NO_MATCH),
        ("Create", CREATE, INFERRED),
        ("Create", CREATE, NO_MATCH),
    ] {
        let server = Server::of_each(echo, <[Value]>::reverse).await;
        let ferry = server.behind(&[method, reply]).await;
        if reply == NO_MATCH {
            // Fixed batching does not wait for the proof.
            assert!(has_merged(&server.same(&ferry, name, &keys("k", 12)).await));
        }
        for key in keys("k", 32) {
            server.same(&ferry, name, &[key]).await;
        }
        let seen = server.same(&ferry, name, &keys("k", 8)).await;
        assert!(
            has_merged(&seen) && seen.iter().flat_map(ids).count() == 8,
            "{seen:?}"
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backlog_merges_before_the_proof() {
    let slow = |id: &str, is_batch| {
        #[expect(
            clippy::disallowed_methods,
            reason = "this server's handler is not async"
        )]
        std::thread::sleep(Duration::from_millis(30));
        echo(id, is_batch)
    };
    for reply in [INFERRED, NO_MATCH] {
        let server = Server::of_each(slow, <[Value]>::reverse).await;
        let ferry = Sidecar::with_policy(&policies::newest(&format!(
            "upstream: {{endpoints: [http://{}], limit: {{max: 1}}}}\n\
         descriptors: [{}]\nmethods: [{{{CREATE}, {reply}, queue: {{max_wait: 1m}}}}]",
            server.address, server.descriptors
        )))
        .await;
        let seen = server.same(&ferry, "Create", &keys("k", 40)).await;
        assert!(seen.len() < 20, "{seen:?}");
    }
}

#[tokio::test]
async fn a_fixed_limit_batches_its_first_burst() {
    let server = Server::of_each(echo, |_| {}).await;
    let ferry = Sidecar::with_policy(&policies::newest(&format!(
        "upstream: {{endpoints: [http://{}], limit: {{algorithm: fixed, max: 1}}}}\n\
         descriptors: [{}]\nmethods: [{{{CREATE}, {NO_MATCH}, queue: {{max_wait: 1m}}}}]",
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
    let (folder, known) = (
        tempfile::tempdir().unwrap(),
        root().join("tests/proto/records.proto"),
    );
    let older = folder.path().join("records.proto");
    std::fs::write(
        &older,
        std::fs::read_to_string(known)
            .unwrap()
            .replace("string served_by = 3;", ""),
    )
    .unwrap();
    for (name, method, calls) in [("Get", GET, 5), ("Create", CREATE, 1)] {
        let mut server = Server::of_records(|_, asked| {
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
        assert_eq!(server.same(&ferry, name, &keys("k", 4)).await.len(), calls);
        ferry
            .until_said("field 3, which the descriptors lack")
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
    let refused = vec![Err(Code::FailedPrecondition); 4];
    for calls in [1, 4] {
        let answers = server.ask(ferry.address, "Create", &keys("k", calls)).await;
        assert_eq!(answers, refused[..calls]);
    }
    // A single call succeeds, so this is no outage.
    server.same(&ferry, "Create", &keys("k", 1)).await;
    server.ask(ferry.address, "Create", &keys("k", 4)).await;
    server.same(&ferry, "Create", &keys("k", 4)).await;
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

const SWAP: &str =
    "selector: records.Records/Swap, call: records.Records/SwapAll, batched_field: records";
/// Sends lone calls to the batch method, so that each one tests the guessed key.
const LONE_BATCHED: &str = "lone_call: batched";

/// Starts a server that answers each record with its previous body. That is "b" for the id `a`, "a"
/// for the id `b`, and otherwise the new body.
async fn swapping(order: fn(&mut [Value])) -> Server {
    let previous = |record: &Value| match record["id"].as_str() {
        Some("a") => json!({"body": "b"}),
        Some("b") => json!({"body": "a"}),
        _ => json!({"body": record["body"]}),
    };
    Server::of_records(move |_, asked| {
        let Some(records) = asked["records"].as_array() else {
            return Ok(previous(asked));
        };
        let mut all = Vec::from_iter(records.iter().map(previous));
        order(&mut all);
        Ok(json!({"records": all}))
    })
    .await
}

fn named(id: &str) -> Value {
    json!({"id": id, "body": id})
}

#[tokio::test]
async fn one_echo_of_a_previous_value_swaps_no_replies() {
    let server = swapping(|_| {}).await;
    let ferry = server.behind(&[SWAP, NO_MATCH, LONE_BATCHED]).await;
    server.same(&ferry, "Swap", &[named("new")]).await;
    server.same(&ferry, "Swap", &["a", "b"].map(named)).await;
}

#[tokio::test]
async fn a_field_that_is_no_id_reorders_after_the_proof() {
    let server = swapping(<[Value]>::reverse).await;
    let ferry = server.behind(&[SWAP, NO_MATCH]).await;
    until("writes merge", async || {
        let seen = server
            .same(&ferry, "Swap", &["w", "x", "y", "z"].map(named))
            .await;
        seen.len() == 1
    })
    .await;
}

#[tokio::test]
async fn a_test_without_a_clue_is_repeated() {
    let record = |id: &str, is_batch| match id {
        "quiet0" => Ok(json!({})),
        _ => echo(id, is_batch),
    };
    let server = Server::of_each(record, <[Value]>::reverse).await;
    let ferry = server.behind(&[CREATE, NO_MATCH, LONE_BATCHED]).await;
    server.same(&ferry, "Create", &keys("quiet", 1)).await;
    assert!(has_merged(
        &server.same(&ferry, "Create", &keys("k", 12)).await
    ));
}

#[tokio::test]
async fn a_server_that_echoes_nothing_merges_after_three_tests() {
    let server = Server::of_each(|_, _| Ok(json!({})), |_| {}).await;
    let ferry = server.behind(&[CREATE, NO_MATCH, LONE_BATCHED]).await;
    for key in keys("k", 3) {
        server.same(&ferry, "Create", &[key]).await;
    }
    assert_eq!(server.same(&ferry, "Create", &keys("k", 4)).await.len(), 1);
}

#[tokio::test]
async fn a_write_without_company_is_no_test() {
    let server = Server::of_each(echo, |_| {}).await;
    let ferry = server.behind(&[CREATE, NO_MATCH]).await;
    assert_eq!(
        server.same(&ferry, "Create", &keys("k", 1)).await,
        keys("k", 1)
    );
}

#[tokio::test]
async fn the_first_burst_of_writes_merges_after_a_lone_call_has_echoed_its_id() {
    let server = Server::of_each(echo, <[Value]>::reverse).await;
    let ferry = server.behind(&[CREATE, NO_MATCH]).await;
    server.same(&ferry, "Create", &keys("lone", 1)).await;
    assert_eq!(server.same(&ferry, "Create", &keys("k", 4)).await.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn lone_calls_that_get_another_id_do_not_discredit_the_key() {
    let canonical = |id: &str, _| Ok(json!({"id": id.replace("alias", "canonical")}));
    let server = Server::of_each(canonical, <[Value]>::reverse).await;
    let ferry = server.behind(&[CREATE, NO_MATCH]).await;
    for key in keys("alias", 33) {
        server.same(&ferry, "Create", &[key]).await;
    }
    until("writes merge", async || {
        has_merged(&server.same(&ferry, "Create", &keys("k", 12)).await)
    })
    .await;
}
