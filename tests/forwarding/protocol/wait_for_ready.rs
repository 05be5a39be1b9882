//! Tests `upstream.wait_for_ready`, with which calls that have not been sent wait through an
//! outage.

use std::{cell::Cell, time::Instant};

use futures_util::future::join_all;
use tonic::Code;

use crate::support::{
    client::{Line, grpc, with},
    echo::{CASE, Echo},
    echo_sidecar::{
        FORWARDED, Keys, PATIENT, Sidecar, USUAL, assert_echo, assert_error, item, send,
        skip_seconds,
    },
    ports::Kept,
    until,
};

/// Sets `wait_for_ready`, and leaves `queue.max_wait` and `batch_timeout` at their defaults.
const WAITING: Keys = Keys {
    upstream: "wait_for_ready: true",
    queue: "",
    ..PATIENT
};
const WITH_LEADER: &str = "wait_for_ready: true, leader_hint: 'leader is (\\S+)'";
const LONG: Option<&str> = Some("300S");

/// Waits until ferry has read the earlier calls of `line`. It sends a health check behind them,
/// which never waits for the upstream.
async fn until_read(line: &Line) {
    let check = grpc("/grpc.health.v1.Health/Check");
    line.ask(check, ferry_wire::frame::framed(b"")).await;
}

#[tokio::test]
async fn without_the_key_a_call_fails_at_once() {
    let port = Kept::port();
    let ferry = Sidecar::start(port.address, PATIENT).await;
    for path in [USUAL, FORWARDED] {
        let answer = send(&ferry.line().await, path, "a", LONG)
            .await
            .answer()
            .await;
        assert_error(&answer.unwrap(), Code::Unavailable, "cannot be reached");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn calls_wait_for_an_upstream_that_starts_late() {
    for upstream in [WAITING.upstream, WITH_LEADER] {
        let ports = [Kept::port(), Kept::port()];
        let [absent, late] = ports.each_ref().map(|port| port.address);
        let keys = Keys {
            endpoints: &format!("'http://{absent}', 'http://{late}'"),
            upstream,
            ..WAITING
        };
        let ferry = Sidecar::start(late, keys).await;
        let line = ferry.line().await;
        let calls = [
            send(&line, USUAL, "a", LONG).await,
            send(&line, FORWARDED, "a", LONG).await,
            send(&line, FORWARDED, "a", None).await,
        ];
        until_read(&line).await;
        skip_seconds(25).await;
        let echo = Echo::at(late, None).await;
        for call in calls {
            assert_echo(&call.answer().await.unwrap(), &item("a", 8));
        }
        assert_eq!(echo.taken("a").len(), 3);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_restart_under_load_fails_no_call_and_repeats_none() {
    const CALLERS: usize = 16;
    for upstream in [WAITING.upstream, WITH_LEADER] {
        let port = Kept::port();
        let mut first = Echo::at(port.address, None).await;
        let ferry = Sidecar::start(
            port.address,
            Keys {
                upstream,
                ..WAITING
            },
        )
        .await;
        let line = ferry.line().await;
        let (begun, answered, is_over) = (Cell::new(0), Cell::new(0), Cell::new(false));
        let caller = async |caller: usize| {
            while !is_over.get() {
                let body = item(&begun.replace(begun.get() + 1).to_string(), 8);
                let metadata = [(CASE, "a"), ("grpc-timeout", "300S")];
                let head = with([USUAL, FORWARDED][caller % 2], &metadata);
                let (began, answer) = (Instant::now(), line.ask(head, body.clone()).await);
                // Only a stall of the machine, by the real clock, excuses shedding.
                let has_stalled = began.elapsed().as_millis() > 900;
                if has_stalled && answer.status().code() == Code::ResourceExhausted {
                    continue;
                }
                assert_echo(&answer, &body);
                answered.set(answered.get() + 1);
            }
        };
        let more_answers = async || {
            let enough = answered.get() + 10 * CALLERS;
            until("calls are answered", async || answered.get() > enough).await;
        };
        let restart = async {
            more_answers().await;
            first.stop().await;
            skip_seconds(4).await;
            let second = Echo::at(port.address, None).await;
            more_answers().await;
            is_over.set(true);
            second
        };
        let (_, second) = tokio::join!(join_all((0..CALLERS).map(caller)), restart);
        let taken = [first.taken("a"), second.taken("a")].concat();
        let items: usize = taken.iter().map(|taken| taken.items.len()).sum();
        assert_eq!(items, answered.get());
    }
}

#[tokio::test]
async fn the_wait_ends_at_the_deadline_and_the_call_is_never_sent() {
    let port = Kept::port();
    let ferry = Sidecar::start(port.address, WAITING).await;
    let line = ferry.line().await;
    let batched = send(&line, USUAL, "a", Some("5S")).await;
    let forwarded = send(&line, FORWARDED, "a", Some("5S")).await;
    let without = send(&line, USUAL, "c", None).await;
    until_read(&line).await;
    skip_seconds(11).await;
    for call in [batched, forwarded] {
        assert_error(&call.answer().await.unwrap(), Code::DeadlineExceeded, "");
    }
    let echo = Echo::at(port.address, None).await;
    let later = send(&line, USUAL, "b", LONG).await.answer().await;
    assert_echo(&later.unwrap(), &item("b", 8));
    assert!(echo.taken("a").is_empty());
    let without = without.answer().await.unwrap();
    assert_echo(&without, &item("c", 8));
}

#[tokio::test]
async fn a_written_max_wait_ends_the_wait() {
    let (port, queue) = (Kept::port(), "max_wait: 3s");
    let ferry = Sidecar::start(port.address, Keys { queue, ..WAITING }).await;
    let line = ferry.line().await;
    let call = send(&line, USUAL, "a", LONG).await;
    until_read(&line).await;
    skip_seconds(4).await;
    assert_error(&call.answer().await.unwrap(), Code::ResourceExhausted, "");
}

#[tokio::test]
async fn no_more_than_max_bytes_wait() {
    let (port, queue) = (Kept::port(), "max_bytes: 1MiB");
    let ferry = Sidecar::start(port.address, Keys { queue, ..WAITING }).await;
    let (line, body) = (ferry.line().await, item("a", 400_000));
    let head = || with(USUAL, &[(CASE, "a"), ("grpc-timeout", "300S")]);
    let calls = [(); 3].map(|()| Box::pin(line.ask(head(), body.clone())));
    let (shed, _, waiting) = futures_util::future::select_all(calls).await;
    assert_error(&shed, Code::ResourceExhausted, "");
    let _echo = Echo::at(port.address, None).await;
    for answer in join_all(waiting).await {
        assert_echo(&answer, &body);
    }
}
