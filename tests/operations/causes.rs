//! Tests that the log and `/plan` name the load that makes calls fail. The upstream answers only
//! when a test lets it, so pauses stand for its work.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use crate::support::{
    admin,
    client::{CREATE, Line, batch_form, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    upstream::{REMOVE, Upstream},
};

async fn start() -> (Upstream, Sidecar, Line) {
    let upstream = Upstream::holding().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_variables(&policy, &[("FERRY_LOG", "info")]).await;
    let line = Line::open(sidecar.address).await;
    (upstream, sidecar, line)
}

async fn plan(sidecar: &Sidecar, format: &str) -> String {
    let path = format!("/plan?format={format}");
    admin::fetch(sidecar.admin, &path).await.unwrap().1
}

fn sessions(count: usize) -> Bytes {
    let ids = Vec::from_iter((0..count).map(|n| format!("client-{n}")));
    batch_form(&Vec::from_iter(ids.iter().map(|id| (&**id, &b"s"[..]))))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_forwarded_method_that_starves_batches_is_named_until_the_recovery() {
    let (upstream, sidecar, line) = start().await;
    let mut calls = Vec::new();
    for _ in 0..80 {
        calls.push(line.send(grpc(REMOVE), sessions(1)).await);
    }
    upstream.until_batches(80).await;
    for (work, answers) in [(100, 4), (4000, 16)] {
        sleep(Duration::from_millis(work)).await;
        (0..answers).for_each(|_| upstream.answer());
    }
    let _waits = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(81).await;
    let hasty = with(CREATE, &[("grpc-timeout", "2S")]);
    line.ask(hasty, old_form("hasty", b"s")).await;

    let cause = format!("{}: forwarded calls of {}", &CREATE[1..], &REMOVE[1..]);
    sidecar.until_said(&cause).await;
    let text = plan(&sidecar, "text").await;
    assert!(text.starts_with(&format!("cause: {cause}")), "{text}");
    let advice = format!("`limited: [{}]`", &REMOVE[1..]);
    assert!(text.contains(&advice) && !text.contains("hung"), "{text}");

    upstream.answer_all();
    sidecar.until_said("recovered after").await;
    assert!(!plan(&sidecar, "text").await.contains("cause: "));
    assert!(!sidecar.said().contains("limit.min"), "{}", sidecar.said());
}

#[tokio::test]
#[ignore = "slow"]
async fn costly_batches_of_one_identity_are_given_a_size() {
    let (upstream, sidecar, line) = start().await;
    let from = |tenant, timeout| {
        let metadata = [("authorization", tenant), ("grpc-timeout", timeout)];
        with(CREATE, &metadata)
    };
    // Several tenants call, since two may share a hash bucket.
    for tenant in ["a", "b", "c"] {
        upstream.answer();
        line.ask(from(tenant, "9S"), sessions(1)).await;
    }
    for batch in [4, 6] {
        let costly = line.send(from("costly", "9S"), sessions(60)).await;
        upstream.until_batches(batch).await;
        let starved = line.ask(from("a", "1S"), sessions(1));
        tokio::join!(starved, sleep(Duration::from_millis(3100)));
        upstream.answer();
        costly.answer().await.unwrap();
        upstream.answer();
        line.ask(from("b", "9S"), sessions(1)).await;
    }
    sidecar.until_said("Set window.max_entries to").await;
    let text = plan(&sidecar, "text").await;
    assert!(text.contains("with 60 entries took"), "{text}");
}

#[tokio::test]
async fn the_plan_is_short_unless_all_of_it_is_asked_for() {
    let (_upstream, sidecar, _line) = start().await;
    let (short, full) = (plan(&sidecar, "text").await, plan(&sidecar, "full").await);
    for text in [&short, &full] {
        assert!(text.contains(&format!("{}: batching", &CREATE[1..])));
        assert!(text.contains("no: it has had no call yet"), "{text}");
    }
    for topic in ["  window ", "  queue ", "  route "] {
        assert!(full.contains(topic) && !short.contains(topic), "{short}");
    }
    assert!(short.contains("format=full"), "{short}");
}
