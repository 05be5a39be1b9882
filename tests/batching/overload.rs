//! Tests overload over real sockets. Calls that time out in the queue must cost the upstream
//! nothing, and callers without a deadline must all be served, however many there are.
//!
//! These tests count the upstream's wasted work, but time nothing, since many other tests run
//! beside them. A benchmark measures the goodput (docs/performance.md).

use std::{collections::HashSet, net::SocketAddr};

use tonic::{Code, Status};

use crate::support::{
    admin,
    client::{CREATE, Call, Line, grpc, old_form, with},
    process::Sidecar,
    served::{ANY, Served, one_at_a_time, policy_file},
    soon, until,
    upstream::Upstream,
};

#[tokio::test]
#[ignore = "slow"]
async fn an_abandoned_batch_is_cancelled_and_keeps_its_permit_for_a_while() {
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    // Long enough to be sent in time, even if the machine stands still for a few seconds.
    let request = with(CREATE, &[("grpc-timeout", "8S")]);
    let hasty = line.ask(request, old_form("hasty", b"session")).await;
    assert_eq!(hasty.status().code(), Code::DeadlineExceeded);
    let next = line.send(grpc(CREATE), old_form("next", b"session")).await;
    served.until_queued(1).await;
    until("the cancellation", async || upstream.left() == 1).await;
    assert_eq!(upstream.batches().len(), 1);
    assert_eq!(
        admin::metric(served.admin(), "ferry_in_flight", "").await,
        1.0
    );
    upstream.answer_all();
    let answer = soon("the next caller's answer", next.answer()).await;
    let answer = answer.expect("an answer, not a reset");
    assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
}

#[tokio::test]
async fn who_is_shed_gets_the_policys_status_and_a_hint_when_to_come_again() {
    let upstream = Upstream::holding().await;
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let shed = format!(
        "{}\nshed: {{status: UNAVAILABLE, pushback: true}}",
        one_at_a_time(upstream.address)
    );
    let small = "window: {max_bytes: 32KiB}\n    queue: {max_wait: 50s, max_bytes: 64KiB}";
    let policy = policy_file(any, any, &shed);
    let policy = policy.replace("queue: {max_wait: 50s, max_bytes: 64MiB}", small);
    let served = Served::by(&policy).await;
    let line = served.line().await;
    let first = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    let large = vec![b's'; 40 << 10];
    let waits = line.send(grpc(CREATE), old_form("waits", &large)).await;
    served.until_queued(1).await;
    let shed = line.ask(grpc(CREATE), old_form("shed", &large)).await;
    let status = shed.status();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    let pushback = status.metadata().get("grpc-retry-pushback-ms");
    let pushback = pushback.expect("a hint").to_str().expect("a number");
    assert!(pushback.parse::<u64>().expect("a number") >= 1);
    let reasons = [("queue_bytes", 1.0), ("queue_wait", 0.0), ("deadline", 0.0)];
    for (reason, expected) in reasons {
        let counted = admin::metric(served.admin(), "ferry_entries_shed_total", reason);
        assert_eq!(counted.await, expected, "{reason}");
    }
    upstream.answer_all();
    for call in [first, waits] {
        let answer = soon("an answer", call.answer()).await;
        let answer = answer.expect("an answer, not a reset");
        assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
    }
}

#[tokio::test]
async fn who_is_shed_by_another_ferry_behind_this_one_gets_its_hint_too() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    let line = served.line().await;
    for (asked, told) in [("1000", 500..=1500), ("-1", -1..=-1)] {
        let mut shed = Status::unavailable("refused because of load");
        let pushback = asked.parse().expect("a value");
        shed.metadata_mut()
            .insert("grpc-retry-pushback-ms", pushback);
        upstream.refuse(shed);
        let status = line.ask(grpc(CREATE), old_form("one", b"s")).await.status();
        let pushback = status.metadata().get("grpc-retry-pushback-ms");
        let pushback = pushback.expect("a hint").to_str().expect("a number");
        assert!(told.contains(&pushback.parse::<i64>().expect("a number")));
    }
}

/// Calls of a round that wait as long as it takes. The upstream takes that many in a batch,
/// and one batch a round.
const PATIENT: u32 = 100;
/// Calls of a round whose time is over before the upstream is free again.
const HASTY: u32 = 200;
const ROUNDS: u32 = 30;
/// Rounds before memory is first measured. If ferry kept the hasty calls of the later
/// rounds, its memory would grow by twice what is allowed.
const SETTLED: u32 = 10;
const SESSION: usize = 8 << 10;

/// A policy whose batches hold the patient calls of one round, and leave one at a time.
fn in_front_of(upstream: SocketAddr) -> String {
    let policy = policy_file(ANY, ANY, &one_at_a_time(upstream));
    let window = format!("window: {{max_entries: {PATIENT}, max_bytes: 4MiB}}");
    policy.replace(
        "queue: {max_wait",
        &format!("{window}\n    queue: {{max_wait"),
    )
}

async fn is_answered(call: Call, expected: &[Code]) {
    let answer = soon("an answer", call.answer()).await;
    let status = answer.expect("an answer, not a reset").status();
    assert!(expected.contains(&status.code()), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn at_three_times_the_capacity_the_upstream_does_nothing_in_vain_and_memory_stays_flat() {
    let upstream = Upstream::holding().await;
    let sidecar = Sidecar::with_policy(&in_front_of(upstream.address)).await;
    let line = Line::open(sidecar.address).await;
    let session = vec![b's'; SESSION];
    let mut held = vec![line.send(grpc(CREATE), old_form("first", &session)).await];
    let (mut batches, mut settled) = (1, 0);
    for round in 0..ROUNDS {
        upstream.until_batches(batches).await;
        let mut patient = Vec::new();
        for number in 0..PATIENT {
            let body = old_form(&format!("patient-{round}-{number}"), &session);
            patient.push(line.send(grpc(CREATE), body).await);
        }
        until("they wait behind the batch that is held", async || {
            let queued = admin::metric(sidecar.admin, "ferry_queued_entries", "").await;
            queued == f64::from(PATIENT)
        })
        .await;
        let mut hasty = Vec::new();
        for number in 0..HASTY {
            let body = old_form(&format!("hasty-{round}-{number}"), &session);
            let request = with(CREATE, &[("grpc-timeout", "50m")]);
            hasty.push(line.send(request, body).await);
        }
        // Each has been told that its time is over before the next batch leaves.
        for call in hasty {
            is_answered(call, &[Code::DeadlineExceeded, Code::ResourceExhausted]).await;
        }
        upstream.answer();
        batches += 1;
        for call in std::mem::replace(&mut held, patient) {
            is_answered(call, &[Code::Ok]).await;
        }
        if round == SETTLED {
            settled = sidecar.resident_kib();
        }
    }
    upstream.until_batches(batches).await;
    let loaded = sidecar.resident_kib();
    upstream.answer();
    for call in held {
        is_answered(call, &[Code::Ok]).await;
    }
    let sent = upstream
        .batches()
        .into_iter()
        .flat_map(|batch| batch.clients);
    let sent: Vec<String> = sent.collect();
    let hasty = sent.iter().filter(|client| client.starts_with("hasty"));
    assert_eq!(hasty.count(), 0, "nobody waited for what the upstream did");
    assert_eq!(sent.len(), (1 + PATIENT * ROUNDS) as usize);
    let once: HashSet<&String> = sent.iter().collect();
    assert_eq!(once.len(), sent.len(), "nothing is sent twice");
    let ghosts = admin::metric(sidecar.admin, "ferry_ghosts_total", "").await;
    assert_eq!(ghosts, 0.0);
    assert!(
        loaded < settled + (16 << 10),
        "from {settled} KiB to {loaded} KiB under a load that stays"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn twenty_thousand_patient_callers_are_all_served_and_each_once() {
    const LINES: u32 = 4;
    const EACH: u32 = 5_000;
    let upstream = Upstream::holding().await;
    let served = Served::before(upstream.address).await;
    let mut waiting = Vec::new();
    for line in 0..LINES {
        let line_of = served.line().await;
        for number in line * EACH..(line + 1) * EACH {
            let body = old_form(&format!("client-{number}"), b"session");
            waiting.push(line_of.send(grpc(CREATE), body).await);
        }
    }
    upstream.until_batches(1).await;
    let first = upstream.batches()[0].clients.len();
    let rest = LINES * EACH - u32::try_from(first).expect("a batch is bounded");
    served.until_queued(rest).await;
    upstream.answer_all();
    for call in waiting {
        let answer = soon("an answer", call.answer()).await;
        let answer = answer.expect("an answer, not a reset");
        assert_eq!(answer.status().code(), Code::Ok, "{}", answer.status());
    }
    let mut sent: Vec<String> = upstream
        .batches()
        .into_iter()
        .flat_map(|batch| batch.clients)
        .collect();
    assert_eq!(sent.len(), (LINES * EACH) as usize);
    sent.sort_unstable();
    sent.dedup();
    assert_eq!(sent.len(), (LINES * EACH) as usize, "each was sent once");
    let shed = admin::metric(served.admin(), "ferry_entries_shed_total", "").await;
    assert_eq!(shed, 0.0);
}
