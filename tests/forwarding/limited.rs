//! Tests methods under `limited`. Their calls wait for a permit, are forwarded unchanged, and are
//! never sent after their caller has left. These tests use a limit of one.

use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, Call, Line, acknowledged, batch_form, grpc, with},
    policies,
    served::Served,
    until,
    upstream::{REMOVE, Upstream},
};

/// The policy's `limited` section. Its methods need no descriptors.
const LIMITED: &str = "limited:
  - {selector: test.Sessions/Remove, queue: {max_wait: 50s, max_bytes: 4KiB}}
  - {selector: test.Streams/Echo}
  - {selector: meta.service.mqtt.MqttService/CreateSession, queue: {max_wait: 50s}}
methods:";

/// Starts a sidecar, and takes its only permit with the call `first`, which the upstream holds.
async fn held() -> (Upstream, Served, Line, Call) {
    let upstream = Upstream::holding().await;
    let served = Served::before_with(upstream.address, "methods:", LIMITED).await;
    let line = served.line().await;
    let first = remove(&line, "first", &[("x-own", "kept")]).await;
    upstream.until_batches(1).await;
    (upstream, served, line, first)
}

async fn remove(line: &Line, client: &str, metadata: &[(&str, &str)]) -> Call {
    let body = batch_form(&[(client, b"session")]);
    line.send(with(REMOVE, metadata), body).await
}

async fn counted(served: &Served, outcome: &str) -> f64 {
    admin::metric(served.admin(), "ferry_limited_calls_total", outcome).await
}

fn clients(upstream: &Upstream) -> Vec<String> {
    let calls = upstream.batches().into_iter();
    calls.flat_map(|call| call.clients).collect()
}

#[tokio::test]
async fn calls_wait_and_pass_unchanged_unless_their_callers_have_left() {
    let (upstream, served, line, first) = held().await;
    let leaver = remove(&line, "leaver", &[]).await;
    let hasty = remove(&line, "hasty", &[("grpc-timeout", "50m")]).await;
    let stayer = remove(&line, "stayer", &[]).await;
    let expired = hasty.answer().await.unwrap().status();
    assert_eq!(expired.code(), Code::DeadlineExceeded);
    leaver.reset();
    until("it has left", async || {
        counted(&served, "left").await == 1.0
    })
    .await;
    assert_eq!(clients(&upstream), ["first"]);
    upstream.answer_all();
    acknowledged(first).await;
    acknowledged(stayer).await;
    assert_eq!(clients(&upstream), ["first", "stayer"]);
    let seen = &upstream.batches()[0];
    assert_eq!(seen.headers["x-own"], "kept");
    assert_eq!(seen.body, batch_form(&[("first", b"session")]));
    assert_eq!(counted(&served, "sent").await, 2.0);
    assert_eq!(counted(&served, "expired").await, 1.0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_caller_that_leaves_after_its_call_was_sent_cancels_it_and_frees_the_permit() {
    let (upstream, served, line, first) = held().await;
    let _next = remove(&line, "next", &[]).await;
    served.until_queued(1).await;
    first.reset();
    until("the upstream has noticed", async || upstream.left() == 1).await;
    upstream.until_batches(2).await;
    assert_eq!(clients(&upstream), ["first", "next"]);
}

#[tokio::test]
async fn a_full_queue_sheds_with_the_policys_status() {
    let (_upstream, served, line, _first) = held().await;
    let large = || batch_form(&[("large", &[0; 3 << 10])]);
    let _waits = line.send(grpc(REMOVE), large()).await;
    served.until_queued(1).await;
    let shed = line.ask(grpc(REMOVE), large()).await.status();
    assert_eq!(shed.code(), Code::ResourceExhausted);
    assert_eq!(counted(&served, "shed").await, 1.0);
}

#[tokio::test]
async fn unbatched_calls_of_a_batched_method_wait_too() {
    let (upstream, served, line, first) = held().await;
    let request = with(CREATE, &[("x-unknown", "keeps it alone")]);
    let alone = line.send(request, batch_form(&[("alone", b"s")])).await;
    served.until_queued(1).await;
    assert_eq!(clients(&upstream), ["first"]);
    upstream.answer_all();
    acknowledged(first).await;
    acknowledged(alone).await;
    assert_eq!(upstream.batches()[1].headers["x-unknown"], "keeps it alone");
}

#[tokio::test]
async fn streams_and_health_checks_do_not_wait_for_a_permit() {
    let (_upstream, served, line, _first) = held().await;
    let health = line.ask(grpc("/grpc.health.v1.Health/Check"), batch_form(&[]));
    let upstreams_own = health.await.status();
    assert_eq!(upstreams_own.code(), Code::Unimplemented);
    // This method streams, but the policy lists it under `limited` as if it were unary.
    let mut stream = line.begin(grpc("/test.Streams/Echo")).await;
    let message = batch_form(&[("echo", b"s")]);
    stream.write(message.clone(), false);
    let (_, mut replies) = stream.head().await.unwrap();
    assert_eq!(replies.data().await.unwrap().unwrap(), message);
    assert_eq!(counted(&served, "passed").await, 1.0);
}

#[test]
fn a_policy_needs_no_methods_and_refuses_what_cannot_wait() {
    let load = |upstream: &str, limited: &str| {
        let yaml = policies::newest(&format!("upstream: {{{upstream}}}\nlimited: [{limited}]"));
        ferry_policy::Policy::load(&yaml, std::path::Path::new("test.yaml"))
    };
    let (remote, one) = ("endpoints: [http://127.0.0.1:1]", "{selector: a.B/C}");
    let described = ferry_policy::describe(&load(remote, one).unwrap());
    let route = described.split("a.B/C\n").nth(1).unwrap().lines().next();
    assert!(route.unwrap().contains("wait for the limit"), "{described}");
    for (upstream, limited, why) in [
        (remote, "{selector: a.B/*}", "package.Service/Method"),
        (
            remote,
            "{selector: meta.service.mqtt.MqttService/ListSession}",
            "streams",
        ),
        (remote, "{selector: grpc.health.v1.Health/Check}", "never"),
        (remote, "{selector: a.B/C}, {selector: a.B/C}", "twice"),
        (remote, "{selector: a.B/C, priority: 10}", "at most 9"),
        ("embedded: {data_dir: data}", one, "is for endpoints"),
    ] {
        let faults = load(upstream, limited).unwrap_err().to_string();
        assert!(faults.contains(why), "{faults}");
    }
}

/// Like `held`, but only the batched method is listed under `limited`, with the further settings in
/// `more`.
async fn held_with_entry(more: &str) -> (Upstream, Served, Line, Call) {
    let upstream = Upstream::holding().await;
    let limited = format!("limited: [{{selector: {}{more}}}]\nmethods:", &CREATE[1..]);
    let served = Served::before_with(upstream.address, "methods:", &limited).await;
    let line = served.line().await;
    let first = line
        .send(grpc(CREATE), batch_form(&[("first", b"s")]))
        .await;
    upstream.until_batches(1).await;
    (upstream, served, line, first)
}

#[tokio::test]
async fn an_entry_with_while_enforced_holds_calls_in_no_other_mode() {
    for mode in ["off", "observe"] {
        let (upstream, served, line, _first) = held_with_entry(", while_enforced: true").await;
        let unbatched = || with(CREATE, &[("x-unknown", "keeps it alone")]);
        let _waits = line.send(unbatched(), batch_form(&[("waits", b"s")])).await;
        served.until_queued(1).await;
        let switch = format!("{} {mode}", &CREATE[1..]);
        let (_, answer) = admin::post(served.admin(), "/mode", &switch).await;
        assert!(!answer.contains("limited"), "{answer}");
        let _passes = line
            .send(unbatched(), batch_form(&[("passes", b"s")]))
            .await;
        upstream.until_batches(2).await;
        assert_eq!(clients(&upstream), ["first", "passes"]);
    }
}

#[tokio::test]
async fn an_entry_that_outlasts_the_mode_is_named_with_its_remedy() {
    let (_upstream, served, line, _first) = held_with_entry("").await;
    let switch = format!("{} off", &CREATE[1..]);
    let (_, answer) = admin::post(served.admin(), "/mode", &switch).await;
    let (_, plan) = admin::fetch(served.admin(), "/plan?format=text")
        .await
        .unwrap();
    for text in [&answer, &plan] {
        assert!(text.contains("add while_enforced: true"), "{text}");
    }
    assert!(!plan.contains("as if it were not listed"), "{plan}");
    let _waits = line
        .send(grpc(CREATE), batch_form(&[("waits", b"s")]))
        .await;
    served.until_queued(1).await;
}

#[test]
fn check_names_an_entry_that_outlasts_a_pending_rule_or_never_applies() {
    let yaml = policies::newest(
        "upstream: {endpoints: [http://127.0.0.1:1]}\ndescriptors: reflection\n\
         methods: [{selector: a.B/C, mode: off, batched_field: all}]\n\
         limited: [{selector: a.B/C}, {selector: a.B/Typo, while_enforced: true}]",
    );
    let policy = ferry_policy::Policy::load(&yaml, std::path::Path::new("test.yaml")).unwrap();
    let described = ferry_policy::describe(&policy);
    assert!(
        described.contains("add while_enforced: true"),
        "{described}"
    );
    assert!(ferry_policy::warnings(&policy)[0].contains("a.B/Typo: has while_enforced"));
}
