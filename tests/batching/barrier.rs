//! Tests `barrier`, which declares that two methods conflict. A call must wait for earlier calls of
//! the other method that have its key, whether they are queued or in flight, and for no other
//! calls.

use std::fs;

use tempfile::TempDir;
use tonic::Code;

use crate::support::{
    admin,
    client::{CREATE, acknowledged, batch_form, grpc, old_form, with},
    served::{ANY, Served, policy_file},
    upstream::{REMOVE, Upstream},
};

/// A second method, in another service, whose entries look like those of `CreateSession`.
const PROTO: &str = r#"syntax = "proto3";
package test;
service Sessions { rpc Remove(Many) returns (Done); }
message Many { repeated One sessions = 1; }
message One { string client_id = 1; bytes session = 2; }
message Done {}
"#;

/// Starts a sidecar with a limit of four batches, so that no call waits for a permit.
async fn served(upstream: &Upstream) -> (Served, TempDir) {
    served_with(upstream, str::to_owned).await
}

async fn served_with(upstream: &Upstream, edit: fn(&str) -> String) -> (Served, TempDir) {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let proto = home.path().join("sessions.proto");
    fs::write(&proto, PROTO).expect("it is writable");
    let endpoint = format!(
        "  endpoints: [http://{}]\n  limit: {{algorithm: fixed, max: 4}}\n  batch_timeout: 100s",
        upstream.address
    );
    let policy = policy_file(ANY, ANY, &endpoint);
    let policy = policy.replace(
        "\nmethods:",
        &format!("\ndescriptors: [{}]\nmethods:", proto.display()),
    );
    let policy = format!(
        "{policy}    barrier: [test.Sessions/Remove]\n  \
         - selector: test.Sessions/Remove\n    batched_field: sessions\n    \
         entry_key: [client_id]\n    apart_by: []\n    barrier: [meta.service.mqtt.MqttService/CreateSession]\n"
    );
    (Served::by(&edit(&policy)).await, home)
}

/// Returns the method and the client ids of each batch that `upstream` has received.
fn seen(upstream: &Upstream) -> Vec<String> {
    let batches = upstream.batches().into_iter();
    let named = batches.map(|batch| {
        let method = batch.path.rsplit('/').next().expect("a path").to_owned();
        format!("{method} {}", batch.clients.join(" "))
    });
    named.collect()
}

#[tokio::test]
async fn a_call_waits_for_an_earlier_one_of_a_conflicting_method_on_its_key_alone() {
    let upstream = Upstream::holding().await;
    let (served, _home) = served(&upstream).await;
    let line = served.line().await;
    let remove = line.send(grpc(REMOVE), batch_form(&[("a", b"s")])).await;
    upstream.until_batches(1).await;
    let behind = line.send(grpc(CREATE), old_form("a", b"s")).await;
    // The caller of this one gives up; the call behind it then waits for the first one alone.
    let leaves = line.send(grpc(REMOVE), batch_form(&[("a", b"s")])).await;
    let other = line.send(grpc(CREATE), old_form("b", b"s")).await;
    upstream.until_batches(2).await;
    assert_eq!(seen(&upstream), ["Remove a", "CreateSession b"]);
    leaves.reset();
    let hasty = with(REMOVE, &[("grpc-timeout", "50m")]);
    let hasty = line.ask(hasty, batch_form(&[("a", b"s")])).await;
    assert_eq!(hasty.status().code(), Code::DeadlineExceeded);
    assert_eq!(seen(&upstream).len(), 2, "neither was sent");

    upstream.answer();
    acknowledged(remove).await;
    upstream.until_batches(3).await;
    assert_eq!(seen(&upstream)[2..], ["CreateSession a"]);
    // The other way round, a Remove waits for earlier Creates.
    let last = line
        .send(grpc(REMOVE), batch_form(&[("b", b"s"), ("a", b"s")]))
        .await;
    upstream.answer();
    acknowledged(other).await;
    // One of its keys is not free yet. If it did not wait for that one too, it would be sent
    // before this call, or with it.
    let _free = line.send(grpc(REMOVE), batch_form(&[("c", b"s")])).await;
    upstream.until_batches(4).await;
    assert_eq!(seen(&upstream)[3..], ["Remove c"]);
    upstream.answer();
    acknowledged(behind).await;
    upstream.until_batches(5).await;
    assert_eq!(seen(&upstream)[4..], ["Remove b a"]);
    upstream.answer_all();
    acknowledged(last).await;
}

#[tokio::test]
async fn a_call_waits_for_an_earlier_one_that_came_under_the_policy_before_its_own() {
    let upstream = Upstream::holding().await;
    let (served, _home) = served(&upstream).await;
    let line = served.line().await;
    let remove = line.send(grpc(REMOVE), batch_form(&[("a", b"s")])).await;
    upstream.until_batches(1).await;
    // Setting the mode installs a new policy, even though the mode does not change.
    let mode = format!("{} enforce", &REMOVE[1..]);
    assert_eq!(admin::post(served.admin(), "/mode", &mode).await.0, 200);
    let behind = line.send(grpc(CREATE), old_form("a", b"s")).await;
    let other = line.send(grpc(CREATE), old_form("b", b"s")).await;
    upstream.until_batches(2).await;
    assert_eq!(seen(&upstream), ["Remove a", "CreateSession b"]);
    upstream.answer_all();
    for call in [remove, other, behind] {
        acknowledged(call).await;
    }
    assert_eq!(seen(&upstream)[2..], ["CreateSession a"]);
}

#[tokio::test]
async fn waiting_writes_of_one_key_keep_their_order() {
    let upstream = Upstream::holding().await;
    let (served, _home) =
        served_with(&upstream, |policy| policy.replace("max: 4}", "max: 1}")).await;
    let line = served.line().await;
    let mut calls = vec![line.send(grpc(REMOVE), batch_form(&[("a", b"s")])).await];
    upstream.until_batches(1).await;
    let names = Vec::from_iter((0..20).map(|n| n.to_string()));
    for (queued, name) in (1..).zip(&names) {
        let sessions = batch_form(&[("a", b"s"), (name, b"s")]);
        calls.push(line.send(grpc(CREATE), sessions).await);
        served.until_queued(2 * queued).await;
    }
    upstream.answer_all();
    for call in calls {
        acknowledged(call).await;
    }
    let clients = upstream
        .batches()
        .into_iter()
        .flat_map(|batch| batch.clients);
    assert_eq!(Vec::from_iter(clients.filter(|name| name != "a")), names);
}
