//! Tests that the metrics and `/debug/recent` report how calls ended for their callers.

use ferry_base::telemetry::names;
use serde_json::{Value, json};

use crate::support::{
    admin,
    client::{CREATE, Line, batch_form, grpc, old_form, with},
    scripted::{BY_KEY, GET, Server},
    served::Served,
    until,
    upstream::{Upstream, refusal},
};

const UNBATCHED: &[(&str, &str)] = &[("x-unlisted", "1")];

async fn calls(served: &Served, method: &str, code: &str) -> f64 {
    let labels = format!(r#"code="{code}",method="{method}""#);
    admin::metric(served.admin(), names::CALLS, &labels).await
}

async fn first_listed(served: &Served) -> Value {
    let mut batch = Value::Null;
    until("a batch is listed", async || {
        let (_, listed) = admin::fetch(served.admin(), "/debug/recent").await.unwrap();
        let listed: Value = serde_json::from_str(&listed).expect("JSON");
        batch = listed["batches"][0].clone();
        !batch.is_null()
    })
    .await;
    batch
}

#[tokio::test]
async fn each_call_counts_once_by_its_status() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let three = batch_form(&["a", "b", "c"].map(|id| (id, &b"session"[..])));
    for metadata in [&[][..], UNBATCHED] {
        line.ask(with(CREATE, metadata), three.clone()).await;
        upstream.refuse(refusal());
        line.ask(with(CREATE, metadata), three.clone()).await;
    }
    for path in [
        "/test.Streams/Fail",
        "/test.Streams/FailLate",
        "/grpc.health.v1.Health/Check",
    ] {
        line.ask(grpc(path), batch_form(&[])).await;
    }
    let total = async |name| admin::metric(served.admin(), name, "").await;
    assert_eq!(total(names::BATCHES).await, 2.0);
    assert_eq!(calls(&served, CREATE, "ok").await, 2.0);
    assert_eq!(calls(&served, CREATE, "failed_precondition").await, 2.0);
    assert_eq!(calls(&served, "other", "failed_precondition").await, 2.0);
    assert_eq!(total(names::CALLS).await, 6.0);
}

#[tokio::test]
async fn an_unlisted_method_has_a_label_if_the_descriptors_have_it() {
    let server = Server::of_records(|_, _| Ok(json!({}))).await;
    let ferry = server.behind(&[GET, BY_KEY]).await;
    let line = Line::open(ferry.address).await;
    let create = "/records.Records/Create";
    for _ in 0..2 {
        for path in [create, "/records.Records/Invented"] {
            line.ask(grpc(path), batch_form(&[])).await;
        }
        assert_eq!(admin::post(ferry.admin, "/reload", "").await.0, 200);
    }
    for method in [create, "other"] {
        let label = format!(r#"method="{method}""#);
        assert_eq!(admin::metric(ferry.admin, names::CALLS, &label).await, 2.0);
    }
    let (_, metrics) = admin::fetch(ferry.admin, "/metrics").await.unwrap();
    for method in ["Invented", "CreateAll"] {
        assert!(!metrics.contains(method), "{method} has a series");
    }
}

#[tokio::test]
async fn a_call_and_its_latency_end_when_its_caller_leaves() {
    for (metadata, latency) in [
        (&[][..], "ferry_entry_seconds_count"),
        (
            &[UNBATCHED[0], ("grpc-timeout", "100S")][..],
            "ferry_forwarded_seconds_count",
        ),
    ] {
        let upstream = Upstream::holding().await;
        let served = Served::before(upstream.address).await;
        let line = served.line().await;
        let measured = async || admin::metric(served.admin(), latency, "").await;
        let call = line.send(with(CREATE, metadata), old_form("a", b"s")).await;
        upstream.until_batches(1).await;
        call.reset();
        until("the call is counted before any answer", async || {
            calls(&served, CREATE, "cancelled").await == 1.0 && measured().await == 1.0
        })
        .await;
        upstream.answer_all();
        line.ask(with(CREATE, metadata), old_form("b", b"s")).await;
        assert_eq!(calls(&served, CREATE, "ok").await, 1.0);
        assert_eq!(measured().await, 2.0);
    }
}

#[tokio::test]
async fn a_cancelled_call_without_a_deadline_adds_no_forwarded_latency() {
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    let call = line
        .send(with(CREATE, UNBATCHED), old_form("a", b"s"))
        .await;
    upstream.until_batches(1).await;
    let (_, metrics) = admin::fetch(served.admin(), "/metrics").await.unwrap();
    let at_zero = format!(
        r#"{}{{code="cancelled",method="{CREATE}"}} 0"#,
        names::CALLS
    );
    assert!(metrics.contains(&at_zero), "{metrics}");
    call.reset();
    until("the call is counted", async || {
        calls(&served, CREATE, "cancelled").await == 1.0
    })
    .await;
    let measured = admin::metric(served.admin(), "ferry_forwarded_seconds_count", "").await;
    assert_eq!(measured, 0.0);
}

#[tokio::test]
async fn a_failed_batch_is_listed_with_its_status() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    upstream.refuse(tonic::Status::data_loss("secret"));
    let line = served.line().await;
    line.ask(grpc(CREATE), old_form("a", b"s")).await;
    let batch = first_listed(&served).await;
    assert_eq!(batch["status"], "DATA_LOSS", "{batch}");
    assert!(!batch.to_string().contains("secret"), "{batch}");
}
