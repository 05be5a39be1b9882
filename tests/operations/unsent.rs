//! Tests that the log and `/plan` report the calls that fail while they wait for the limit.

use serde_json::Value;

use crate::support::{
    admin,
    client::{CREATE, Line, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    upstream::Upstream,
};

async fn unsent(sidecar: &Sidecar) -> Value {
    let (_, plan) = admin::fetch(sidecar.admin, "/plan").await.unwrap();
    serde_json::from_str::<Value>(&plan).unwrap()["unsent"].take()
}

/// Lets a call expire while another holds the only permit, under a policy with `more` appended.
/// Reloads the policy, and returns the method's entry under `unsent` in `/plan`.
async fn report_under(more: &str) -> Value {
    let upstream = Upstream::holding().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address)) + more;
    let sidecar = Sidecar::with_policy(&policy).await;
    let line = Line::open(sidecar.address).await;
    let _first = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    assert_eq!(unsent(&sidecar).await, Value::Array(Vec::new()));
    let hasty = with(CREATE, &[("grpc-timeout", "500m")]);
    line.ask(hasty, old_form("hasty", b"s")).await;
    upstream.answer_all();

    let words = "behind ferry's limit: 0 shed, 1 expired, 0 cancelled";
    sidecar.until_said(words).await;
    assert_eq!(admin::post(sidecar.admin, "/reload", "").await.0, 200);
    let (_, text) = admin::fetch(sidecar.admin, "/plan?format=text")
        .await
        .unwrap();
    assert!(text.contains(words), "{text}");
    let report = unsent(&sidecar).await[0].take();
    assert_eq!(report["method"], CREATE[1..]);
    assert_eq!(report["expired"], 1);
    assert_eq!(report["limit"], 1);
    report
}

#[tokio::test]
async fn a_batched_call_is_reported() {
    assert_eq!(report_under("").await["limited"], false);
}

#[tokio::test]
async fn a_limited_call_is_reported() {
    let limited = format!("    mode: off\nlimited: [{}]\n", &CREATE[1..]);
    assert_eq!(report_under(&limited).await["limited"], true);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_silent_upstream_is_the_cause_in_the_log_and_the_plan() {
    let limited = format!("    mode: off\nlimited: [{}]\n", &CREATE[1..]);
    for more in ["", &limited] {
        let upstream = Upstream::holding().await;
        let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address)) + more;
        let sidecar = Sidecar::with_policy(&policy).await;
        let line = Line::open(sidecar.address).await;
        let first = line.send(grpc(CREATE), old_form("first", b"s")).await;
        upstream.until_batches(1).await;
        let hasty = with(CREATE, &[("grpc-timeout", "2S")]);
        line.ask(hasty, old_form("hasty", b"s")).await;
        let cause = format!("{}: the upstream has answered nothing for", &CREATE[1..]);
        sidecar.until_said(&cause).await;
        let plan = async || {
            admin::fetch(sidecar.admin, "/plan?format=text")
                .await
                .unwrap()
                .1
        };
        let text = plan().await;
        assert!(text.starts_with(&format!("cause: {cause}")), "{text}");
        for advice in ["limit.min", "set window", "raise window"] {
            assert!(!text.contains(advice), "{text}");
        }
        upstream.answer_all();
        first.answer().await.unwrap();
        assert!(!plan().await.contains(&format!("cause: {cause}")));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_method_that_loses_calls_is_advised_to_get_a_profile() {
    let upstream = Upstream::holding().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let sidecar = Sidecar::with_policy(&policy).await;
    let line = Line::open(sidecar.address).await;
    let within = |timeout| with(CREATE, &[("grpc-timeout", timeout)]);
    let slow = line.send(within("10S"), old_form("slow", b"s")).await;
    upstream.until_batches(1).await;
    line.ask(within("2100m"), old_form("lost", b"s")).await;
    upstream.answer_all();
    slow.answer().await.unwrap();
    let advice = unsent(&sidecar).await[0]["advice"].to_string();
    let command = "ferry verify --upstream STAGING_URL --write";
    assert!(advice.contains(command), "{advice}");
}
