//! Tests that a reply counts against its client's guards until the client reads it, for both
//! embedded services and batched methods.

use tonic::{Code, Status};

use super::attacked::{guarded, others_go_on_under};
use crate::support::{
    client::{CREATE, grpc, old_form},
    hostile::named,
    served::Served,
    until,
    upstream::Upstream,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn calls_whose_answers_nobody_takes_are_open_calls_and_others_go_on() {
    let served = Served::embedded_guarded("max_streams_total: 500").await;
    others_go_on_under(named("unread answers"), &served).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_replies_of_batched_methods_are_bounded_in_bytes_and_others_go_on() {
    const REPLY: usize = 1 << 20;
    const BOUND: usize = 16;
    let upstream = Upstream::answering().await;
    upstream.reply_with(vec![7; REPLY]);
    let served = guarded(&upstream, "max_unfinished_bytes: 16MiB").await;
    let (greedy, modest) = (served.line().await, served.line().await);
    modest.create("before", b"s").await;
    let mut unread = Vec::new();
    let refusal = loop {
        let mut call = greedy.send(grpc(CREATE), old_form("x", b"s")).await;
        let (head, body) = call.head().await.expect("an answer, and no reset");
        if let Some(status) = Status::from_header_map(&head.headers) {
            break status;
        }
        unread.push(body);
        // The guard's bound, and what fits into the client's windows.
        assert!(unread.len() <= BOUND + 8 + 1, "none is refused");
    };
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    let told = refusal.message();
    assert!(told.contains("guards.max_unfinished_bytes"), "{told}");
    assert!(unread.len() >= BOUND, "{} were held", unread.len());
    assert_eq!(
        upstream.batches().len(),
        1 + unread.len(),
        "it went nowhere"
    );
    modest.create("after", b"s").await;
    drop(unread);
    until("there is room again", async || {
        let again = greedy.ask(grpc(CREATE), old_form("x", b"s")).await;
        again.status().code() == Code::Ok
    })
    .await;
}
