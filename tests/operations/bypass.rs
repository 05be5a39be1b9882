//! Tests `POST /bypass`, which stops batching and limiting calls. Rules that convert calls stay
//! enforced.

use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, Line, acknowledged, batch_form, grpc, old_form},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    until,
    upstream::{REMOVE, Upstream},
};

const LIFT: &str = "    lift:
      from: OldCreateSession
      fields: {client_id: client_id, session: session}
";

/// Returns a policy with a limit of 1, and with `REMOVE` under `limited`. The rule for `CREATE` has
/// the settings in `more` in place of its `lift`.
fn policy(upstream: &Upstream, more: &str) -> String {
    let limited = format!(
        "limited: [{{selector: {}, queue: {{max_wait: 50s}}}}]\n",
        &REMOVE[1..]
    );
    policy_file(ANY, ANY, &one_at_a_time(upstream.address)).replace(LIFT, more) + &limited
}

async fn switch(sidecar: &Sidecar, body: &str) -> String {
    let (status, answer) = admin::post(sidecar.admin, "/bypass", body).await;
    assert_eq!(status, 200, "{answer}");
    answer
}

async fn until_queued(sidecar: &Sidecar, entries: f64) {
    until("the calls wait", async || {
        admin::metric(sidecar.admin, "ferry_queued_entries", "").await == entries
    })
    .await;
}

fn clients(upstream: &Upstream) -> Vec<String> {
    upstream
        .batches()
        .into_iter()
        .flat_map(|call| call.clients)
        .collect()
}

#[tokio::test]
async fn waiting_calls_leave_before_later_ones() {
    for window in ["", "    window: {close: fixed, linger: 9s}\n"] {
        let upstream = Upstream::holding().await;
        let sidecar = Sidecar::with_policy(&policy(&upstream, window)).await;
        let line = Line::open(sidecar.address).await;
        let mut calls = vec![
            line.send(grpc(REMOVE), batch_form(&[("first", b"s")]))
                .await,
        ];
        upstream.until_batches(1).await;
        for client in ["a", "b", "c"] {
            calls.push(line.send(grpc(CREATE), batch_form(&[(client, b"s")])).await);
        }
        until_queued(&sidecar, 3.0).await;
        switch(&sidecar, "on").await;
        upstream.until_batches(2).await;
        calls.push(line.send(grpc(CREATE), batch_form(&[("d", b"s")])).await);
        upstream.until_batches(3).await;
        assert_eq!(clients(&upstream), ["first", "a", "b", "c", "d"]);
        upstream.answer_all();
        for call in calls {
            acknowledged(call).await;
        }
    }
}

#[tokio::test]
async fn no_call_waits_until_the_bypass_is_switched_off() {
    let upstream = Upstream::holding().await;
    let sidecar = Sidecar::with_policy(&policy(&upstream, "")).await;
    let line = Line::open(sidecar.address).await;
    let send = async |path| line.send(grpc(path), batch_form(&[("c", b"s")])).await;
    let mut calls = vec![send(REMOVE).await, send(REMOVE).await];
    until_queued(&sidecar, 1.0).await;
    assert!(switch(&sidecar, "on").await.contains("overloaded"));
    assert_eq!(admin::post(sidecar.admin, "/reload", "").await.0, 200);
    for path in [CREATE, CREATE, REMOVE] {
        calls.push(send(path).await);
    }
    upstream.until_batches(5).await;
    assert_eq!(
        admin::metric(sidecar.admin, "ferry_bypassed", "").await,
        1.0
    );
    let invalid = line.ask(grpc(CREATE), batch_form(&[("", b"s")])).await;
    assert_eq!(
        invalid.status().code(),
        Code::InvalidArgument,
        "require applies"
    );

    switch(&sidecar, "off").await;
    calls.push(send(CREATE).await);
    until_queued(&sidecar, 1.0).await;
    assert_eq!(
        admin::metric(sidecar.admin, "ferry_bypassed", "").await,
        0.0
    );
    assert_eq!(upstream.batches().len(), 5);
}

#[tokio::test]
async fn a_rule_that_converts_calls_stays_enforced_and_is_named() {
    let upstream = Upstream::answering().await;
    let sidecar = Sidecar::with_policy(&policy(&upstream, LIFT)).await;
    let answer = switch(&sidecar, "on").await;
    let named = format!("{}: stays enforced, because it converts", &CREATE[1..]);
    assert!(answer.contains(&named), "{answer}");
    let line = Line::open(sidecar.address).await;
    acknowledged(line.send(grpc(CREATE), old_form("old", b"s")).await).await;
    assert_eq!(upstream.batches()[0].body, batch_form(&[("old", b"s")]));
}

#[tokio::test]
async fn the_switch_is_guarded_and_needs_on_or_off() {
    let upstream = Upstream::answering().await;
    let sidecar = Sidecar::with_policy(&policy(&upstream, "")).await;
    assert_eq!(admin::post(sidecar.admin, "/bypass", "").await.0, 422);
    let from_a_page = admin::post_with(sidecar.admin, "/bypass", "origin: null\r\n");
    assert_eq!(from_a_page.await.0, 403);
}

#[tokio::test]
async fn the_limit_of_a_rule_that_stays_enforced_is_never_lifted() {
    let upstream = Upstream::holding().await;
    let sidecar = Sidecar::with_policy(&policy(&upstream, LIFT)).await;
    let line = Line::open(sidecar.address).await;
    let _first = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    let _waits = line.send(grpc(CREATE), old_form("waits", b"s")).await;
    until_queued(&sidecar, 1.0).await;
    switch(&sidecar, "on").await;
    let _passes = line
        .send(grpc(REMOVE), batch_form(&[("passes", b"s")]))
        .await;
    upstream.until_batches(2).await;
    assert_eq!(clients(&upstream), ["first", "passes"]);
}

#[tokio::test]
async fn writes_keep_their_ids_and_skip_the_limit() {
    let upstream = Upstream::holding().await;
    let retry =
        "    on_error: {retry: {on: [UNAVAILABLE], idempotent: true, attempt_timeout: 9s}}\n";
    let sidecar = Sidecar::with_policy(&policy(&upstream, retry)).await;
    switch(&sidecar, "on").await;
    let line = Line::open(sidecar.address).await;
    let mut calls = Vec::new();
    for client in ["a", "b", "c"] {
        calls.push(line.send(grpc(CREATE), batch_form(&[(client, b"s")])).await);
    }
    upstream.until_batches(3).await;
    assert!(
        upstream
            .batches()
            .iter()
            .all(|sent| sent.headers.contains_key("ferry-write-id"))
    );
}
