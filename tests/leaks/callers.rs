//! Tests that a caller's host, agent, cookie and tenant stay its own.

use ferry_base::proto::mqtt::ListSessionRequest;
use http::Request;
use tonic::{Code, Status};

use crate::support::{
    client::{Answer, CREATE, LIST, Line, frame, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, Served, one_at_a_time, policy_file},
    upstream::{Seen, Upstream},
};

/// Sends one call, and then `heads` while the upstream holds that one, so that all which can merge
/// do. Returns the batches and the answers of `heads`.
async fn gathered(
    upstream: &Upstream,
    served: &Served,
    heads: Vec<Request<()>>,
) -> (Vec<Seen>, Vec<Answer>) {
    let line = served.line().await;
    let first = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    let mut calls = Vec::new();
    for (number, head) in heads.into_iter().enumerate() {
        calls.push(line.send(head, old_form(&number.to_string(), b"s")).await);
    }
    served.until_queued(calls.len().try_into().unwrap()).await;
    upstream.answer_all();
    first.answer().await.unwrap();
    let mut answers = Vec::new();
    for call in calls {
        answers.push(call.answer().await.unwrap());
    }
    (upstream.batches().split_off(1), answers)
}

/// Describes each batch by its calls and by what `of` returns for it, sorted.
fn described(batches: &[Seen], of: impl Fn(&Seen) -> String) -> Vec<String> {
    let describe = |batch: &Seen| format!("{} {}", batch.clients.join(","), of(batch));
    let mut lines = Vec::from_iter(batches.iter().map(describe));
    lines.sort();
    lines
}

fn addressed(host: &str, metadata: &[(&str, &str)]) -> Request<()> {
    let mut head = with(CREATE, metadata);
    *head.uri_mut() = format!("http://{host}{CREATE}").parse().unwrap();
    head
}

#[tokio::test]
async fn agents_share_a_batch_only_if_equal_or_ignored() {
    for (ignore, expected) in [
        ("ignore: [", &["0,2 shop/1", "1 shop/2"][..]),
        ("ignore: [user-agent", &["0,1,2 none"]),
    ] {
        let upstream = Upstream::holding().await;
        let served = Served::before_with(upstream.address, "ignore: [", ignore).await;
        let heads =
            ["shop/1", "shop/2", "shop/1"].map(|agent| with(CREATE, &[("user-agent", agent)]));
        let (batches, _) = gathered(&upstream, &served, heads.into()).await;
        let agent = |batch: &Seen| {
            let agent = batch.headers.get("user-agent");
            agent
                .map_or("none", |agent| agent.to_str().unwrap())
                .to_owned()
        };
        assert_eq!(described(&batches, agent), expected);
    }
}

#[tokio::test]
async fn only_ferrys_own_address_is_replaced_in_a_batch() {
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let hosts = [
        "red.example",
        "localhost:1229",
        "10.0.0.7:1229",
        "[::1]:1",
        "red.example",
    ];
    let heads = hosts.map(|host| addressed(host, &[]));
    let (batches, _) = gathered(&upstream, &served, heads.into()).await;
    assert_eq!(
        described(&batches, |batch| batch.authority.clone()),
        [
            "0,4 red.example".to_owned(),
            format!("1,2,3 {}", upstream.address)
        ]
    );
}

#[tokio::test]
async fn an_unbatched_call_keeps_its_host_by_the_same_rule() {
    let upstream = Upstream::answering().await;
    let own = upstream.address.to_string();
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let listed = policy.replace("ignore: []", "identity: [':authority']");
    let hosts = ["red.example", "localhost:1229", "gateway:1229"];
    for (policy, expected) in [(policy, ["red.example", &own, &own]), (listed, hosts)] {
        let ferry = Sidecar::with_variables(&policy, &[("FERRY_OWN_HOSTS", "gateway")]).await;
        let line = Line::open(ferry.address).await;
        for (host, expected) in hosts.into_iter().zip(expected) {
            let head = addressed(host, &[("idempotency-key", "1")]);
            line.ask(head, old_form("a", b"s")).await;
            assert_eq!(upstream.batches().pop().unwrap().authority, expected);
        }
    }
}

#[tokio::test]
async fn a_cookie_reaches_only_the_caller_of_a_batch_of_one() {
    for (callers, gets_cookie) in [(1, true), (3, false)] {
        let upstream = Upstream::holding().await;
        let served = Served::before(upstream.address).await;
        let mut status = Status::unauthenticated("sign in");
        for name in ["set-cookie", "x-realm"] {
            status.metadata_mut().insert(name, "a=1".parse().unwrap());
        }
        // The first refusal answers the call that holds the others back.
        upstream.refuse(status.clone());
        upstream.refuse(status);
        let heads = Vec::from_iter((0..callers).map(|_| grpc(CREATE)));
        let (batches, answers) = gathered(&upstream, &served, heads).await;
        assert_eq!(batches[0].clients.len(), callers);
        for status in answers.iter().map(Answer::status) {
            assert!(status.metadata().contains_key("x-realm"), "{status:?}");
            assert_eq!(status.metadata().contains_key("set-cookie"), gets_cookie);
        }
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "store"), ignore = "needs the store")]
async fn the_store_refuses_to_list_a_tenant() {
    let served = Served::embedded().await;
    let line = served.line().await;
    line.create("b1", b"session").await;
    for (tenant, client_id, code) in [
        ("red", "", Code::InvalidArgument),
        ("blue", "b1", Code::Ok),
        ("", "", Code::Ok),
    ] {
        let request = ListSessionRequest {
            tenant: tenant.into(),
            client_id: client_id.into(),
        };
        let answer = line.ask(grpc(LIST), frame(&request)).await;
        assert_eq!(answer.status().code(), code);
        assert_eq!(answer.body.is_empty(), code != Code::Ok);
    }
}
