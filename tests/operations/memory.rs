//! Tests the memory budget of a real process whose upstream or clients stall.

use ferry_base::telemetry::names;
use ferry_wire::frame::framed;
use futures_util::future::join_all;
use tonic::Code;

use crate::support::{
    admin::metric,
    client::{CREATE, Line, acknowledged, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

const LIMIT: f64 = (64 << 20) as f64;

#[tokio::test]
#[ignore = "slow"]
async fn what_does_not_fit_is_shed_unsent_and_the_rest_is_answered() {
    let upstream = Upstream::holding().await;
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream.address));
    let ferry = Sidecar::with_variables(&policy, &[("FERRY_MEMORY_LIMIT", "64MiB")]).await;
    let read = async |name| metric(ferry.admin, name, "").await;
    assert_eq!(read(names::MEMORY_LIMIT).await, LIMIT);
    let (line, mut calls) = (Line::open(ferry.address).await, Vec::new());
    for n in 0..900 {
        let session = old_form(&n.to_string(), &vec![7; 100_000]);
        calls.push(line.send(grpc(CREATE), session).await);
    }
    until("calls are shed", async || {
        read(names::MEMORY_SHED).await >= 100.0
    })
    .await;
    let used = read(names::MEMORY_USED).await;
    assert!(used < LIMIT, "{used}");
    let bystander = Line::open(ferry.address).await;
    let echoed = bystander.ask(grpc("/test.Streams/Echo"), framed(b"small"));
    assert_eq!(echoed.await.status().code(), Code::Ok);

    upstream.answer_all();
    let mut answered = Vec::new();
    for (n, call) in calls.into_iter().enumerate() {
        let status = call.answer().await.expect("no reset").status();
        match status.code() {
            Code::Ok => answered.push(n.to_string()),
            code => assert_eq!(code, Code::ResourceExhausted, "{status}"),
        }
    }
    let mut sent: Vec<_> = upstream
        .batches()
        .into_iter()
        .flat_map(|it| it.clients)
        .collect();
    sent.sort();
    answered.sort();
    assert!(!sent.is_empty());
    assert_eq!(sent, answered);
    line.create_soon("afterwards", b"session").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn no_batch_is_sent_while_unread_answers_fill_the_budget() {
    leave_answers_unread(1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn batches_in_flight_finish_while_unread_answers_fill_the_budget() {
    leave_answers_unread(4).await;
}

/// Leaves large replies unread until ferry sheds, with at most `in_flight` batches at a time.
/// Checks that ferry stays within its budget, and answers every call that it sent upstream.
async fn leave_answers_unread(in_flight: usize) {
    const CALLS: usize = 100;
    let upstream = Upstream::holding().await;
    // One field of 1 MiB.
    upstream.reply_with([&[0x0a, 0x80, 0x80, 0x40], &vec![7; 1 << 20][..]].concat());
    let section = one_at_a_time(upstream.address).replace("max: 1", &format!("max: {in_flight}"));
    let policy = policy_file(ANY, ANY, &section);
    let ferry = Sidecar::with_variables(&policy, &[("FERRY_MEMORY_LIMIT", "64MiB")]).await;
    let read = async |name| metric(ferry.admin, name, "").await;
    let (line, mut calls) = (Line::open(ferry.address).await, Vec::new());
    for n in 0..CALLS {
        // Different callers share no batch.
        let head = with(CREATE, &[("authorization", &n.to_string())]);
        calls.push(line.send(head, old_form(&n.to_string(), b"session")).await);
    }
    line.ask(grpc("/test.Streams/Echo"), framed(b"")).await;
    upstream.answer_all();
    until(
        "a batch is shed, and those that were sent end",
        async || {
            let committed = metric(ferry.admin, names::ENTRIES, "committed").await;
            read(names::MEMORY_SHED).await > 0.0 && committed as usize == upstream.batches().len()
        },
    )
    .await;
    let used = read(names::MEMORY_USED).await;
    assert!(used < LIMIT, "{used}");

    let answers = join_all(calls.into_iter().map(|call| call.answer())).await;
    let codes = answers
        .into_iter()
        .map(|it| it.expect("no reset").status().code());
    let served: Vec<_> = codes.filter(|it| *it != Code::ResourceExhausted).collect();
    assert_eq!(served, vec![Code::Ok; upstream.batches().len()]);
}

#[tokio::test]
#[ignore = "slow"]
async fn waiting_calls_share_their_token_on_every_route() {
    const CALLS: usize = 300;
    const TOKEN_BYTES: usize = 12_000;
    let token = "t".repeat(TOKEN_BYTES);
    for route in ["batched", "wait_for_ready", "limited"] {
        let upstream = Upstream::holding().await;
        let waits = route == "wait_for_ready";
        let section = format!(
            "{}\n  wait_for_ready: {waits}",
            one_at_a_time(upstream.address)
        );
        let mut policy = policy_file(ANY, ANY, &section);
        if route == "limited" {
            policy.truncate(policy.find("methods:").expect("it batches"));
            policy += &format!("limited: [{{selector: {CREATE}, queue: {{max_wait: 50s}}}}]");
        }
        let ferry = Sidecar::with_policy(&policy).await;
        let used = async || metric(ferry.admin, names::MEMORY_USED, "").await as usize;
        let (line, mut calls, mut before) = (Line::open(ferry.address).await, Vec::new(), 0);
        for n in 0..CALLS {
            let head = with(CREATE, &[("authorization", &token)]);
            calls.push(line.send(head, old_form(&n.to_string(), b"session")).await);
            if n % 10 == 9 {
                line.ask(grpc("/test.Streams/Echo"), framed(b"")).await;
            }
            if n == 19 {
                // The first scrape takes memory itself.
                used().await;
                before = used().await;
            }
        }
        let grown = used().await.saturating_sub(before);
        assert!(grown < CALLS * TOKEN_BYTES * 3 / 4, "{route}: {grown}");
        // The others leave, since an unoptimised build is slow to encode so many tokens.
        calls.drain(..CALLS - 20);
        upstream.answer_all();
        join_all(calls.into_iter().map(acknowledged)).await;
    }
}
