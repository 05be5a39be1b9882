//! Tests the guards on the services that run in ferry's own process. They have no upstream, so
//! ferry itself holds their requests and replies.

use bytes::Bytes;
use ferry_base::proto::meta::{GetReply, GetRequest, SetRequest};
use ferry_wire::frame::framed;
use futures_util::future::join_all;
use prost::Message;
use tonic::Code;

use super::attacked::{refused, until_refused};
use crate::support::{
    client::{Answer, Call, LIST, Line, frame, grpc, messages},
    served::Served,
    until,
};

const SET: &str = "/meta.service.common.MetaServiceService/Set";
const GET: &str = "/meta.service.common.MetaServiceService/Get";
const CHECK: &str = "/grpc.health.v1.Health/Check";
const MIB: usize = 1 << 20;

fn get() -> Bytes {
    frame(&GetRequest { key: "big".into() })
}

/// Returns `true` if `answer` has the whole value, and `false` if the guard refused the call.
/// Panics on any other answer.
fn has_value(answer: &Answer) -> bool {
    let status = answer.status();
    if status.code() == Code::ResourceExhausted {
        let told = status.message();
        assert!(told.contains("guards.max_unfinished_bytes"), "{told}");
        return false;
    }
    assert_eq!(status.code(), Code::Ok, "{status}");
    let [reply] = &messages(answer.body.clone())[..] else {
        panic!("it is one message");
    };
    let reply = GetReply::decode(&reply[..]).expect("it is well-formed");
    assert_eq!(reply.value.len(), MIB);
    true
}

#[tokio::test]
#[ignore = "slow"]
async fn replies_that_nobody_reads_are_bounded_in_bytes_and_others_go_on() {
    const GETS: usize = 200;
    // The guard's bound, and what fits into the client's windows.
    const HELD_MAX: usize = 16 + 8 + 1;
    let served = Served::embedded_guarded("max_unfinished_bytes: 16MiB").await;
    let (greedy, modest) = (served.line().await, served.line().await);
    let big = SetRequest {
        key: "big".into(),
        value: "x".repeat(MIB),
        ..SetRequest::default()
    };
    let set = modest.ask(grpc(SET), frame(&big)).await;
    assert_eq!(set.status().code(), Code::Ok, "{}", set.status());
    let mut unread = Vec::new();
    for _ in 0..GETS {
        unread.push(greedy.send(grpc(GET), get()).await);
    }
    // Wait for all refusals. Once the client reads, a call that arrives late would find room again.
    until("the others are refused", async || {
        refused(&served, "unfinished_bytes").await >= (GETS - HELD_MAX) as f64
    })
    .await;
    assert!(has_value(&modest.ask(grpc(GET), get()).await));
    // All at once, since they share the connection's window.
    let answers = join_all(unread.into_iter().map(Call::answer)).await;
    let answers = answers.into_iter().collect::<Result<Vec<_>, _>>();
    let answers = answers.expect("answers, and no reset");
    let values = answers.iter().filter(|answer| has_value(answer)).count();
    assert!((8..=HELD_MAX).contains(&values), "{values} were held");
    let again = greedy.ask(grpc(GET), get()).await;
    assert!(has_value(&again), "there is room again");
}

/// Sends only the first `bytes` of a message of one MiB.
async fn half(line: &Line, path: &str, bytes: usize) -> Call {
    let mut call = line.begin(grpc(path)).await;
    call.write(framed(&[7; MIB]).slice(..bytes), false);
    call
}

#[tokio::test]
#[ignore = "slow"]
async fn half_messages_to_the_nodes_own_services_are_bounded_and_others_go_on() {
    let served = Served::embedded_guarded("max_unfinished_bytes: 1MiB").await;
    let (greedy, modest) = (served.line().await, served.line().await);
    let mut calls = Vec::new();
    for _ in 0..20 {
        calls.push(half(&greedy, LIST, 100 << 10).await);
    }
    until_refused(&served, "unfinished_bytes").await;
    modest.create("x", b"s").await;
    assert_eq!(modest.list("x").await, [&b"s"[..]]);
    drop(calls);
    until("there is room again", async || {
        let before = refused(&served, "unfinished_bytes").await;
        let _half = half(&greedy, LIST, 100 << 10).await;
        greedy.list("x").await;
        refused(&served, "unfinished_bytes").await == before
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn half_a_message_to_the_nodes_own_services_has_its_time() {
    let served = Served::embedded_guarded("message_timeout: 50ms").await;
    let half = half(&served.line().await, LIST, 100).await;
    let answer = half.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::DeadlineExceeded);
    assert_eq!(refused(&served, "message_timeout").await, 1.0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_health_check_is_a_small_message_or_none() {
    let served = Served::embedded().await;
    let line = served.line().await;
    let half = half(&line, CHECK, 100).await;
    let answer = half.answer().await.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::OutOfRange);
    let answer = line.ask(grpc(CHECK), framed(b"")).await;
    assert_eq!(answer.status().code(), Code::Ok);
}
