//! Tests that an identity which floods ferry takes neither the permits nor the queue from others,
//! and that a method with a higher priority goes first. The limit is one permit, so the upstream
//! receives the calls in the order in which the scheduler picks them.

use tonic::Code;

use crate::support::{
    client::{CREATE, Call, Line, acknowledged, batch_form, with},
    served::Served,
    upstream::{REMOVE, Upstream},
};

/// The other identities. There are several, because identities are hashed into 255 flows, and any
/// one of them may share the flooder's flow.
const OTHERS: [&str; 5] = ["a", "b", "c", "d", "e"];
const FLOOD: u32 = 40;

async fn call(line: &Line, path: &str, identity: &str, bytes: usize) -> Call {
    let request = match identity {
        "nobody" => with(path, &[]),
        _ => with(path, &[("authorization", identity)]),
    };
    let body = batch_form(&[(identity, &vec![1; bytes])]);
    line.send(request, body).await
}

/// Starts a sidecar, and takes its only permit with a call that the upstream holds. `keys` are
/// settings of the batched method, and `limited` those of the limited one.
async fn held(keys: &str, limited: &str) -> (Upstream, Served, Line, Call) {
    let upstream = Upstream::holding().await;
    let keys = format!("{keys}\nlimited: [{{selector: test.Sessions/Remove, {limited}}}]");
    let queue = "queue: {max_wait: 50s, max_bytes: 64MiB}";
    let served = Served::before_with(upstream.address, queue, &keys).await;
    let line = served.line().await;
    let first = call(&line, CREATE, "first", 1).await;
    upstream.until_batches(1).await;
    (upstream, served, line, first)
}

/// Answers all calls. Returns the first client id of each request in order, omitting the request
/// that held the permit.
async fn order(upstream: &Upstream, calls: Vec<Call>) -> Vec<String> {
    upstream.answer_all();
    for call in calls {
        acknowledged(call).await;
    }
    let batches = upstream.batches().into_iter().skip(1);
    batches.map(|batch| batch.clients[0].clone()).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn identities_take_turns_at_the_permits() {
    let batched = "queue: {max_wait: 50s}\n    window: {max_entries: 2}";
    let overflowing = "queue: {max_wait: 50s, max_partitions: 1}\n    window: {max_entries: 2}";
    for (path, keys, flooder) in [
        (CREATE, batched, "flooder"),
        (CREATE, batched, "nobody"),
        (CREATE, overflowing, "flooder"),
        (REMOVE, batched, "flooder"),
    ] {
        let (upstream, served, line, first) = held(keys, "queue: {max_wait: 50s}").await;
        let mut calls = vec![first];
        for _ in 0..FLOOD {
            calls.push(call(&line, path, flooder, 1).await);
        }
        served.until_queued(FLOOD).await;
        for other in OTHERS {
            calls.push(call(&line, path, other, 1).await);
        }
        served.until_queued(FLOOD + 5).await;
        let order = order(&upstream, calls).await;
        let early = order[..10].iter().filter(|who| *who != flooder).count();
        assert!(early >= 3, "{path}, {keys}: {order:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_flood_that_fills_the_queue_is_shed_and_others_are_not() {
    let queue = "queue: {max_wait: 50s, max_bytes: 64KiB}";
    let keys = format!("{queue}\n    window: {{max_bytes: 16KiB}}");
    for (path, flooder) in [(CREATE, "flooder"), (CREATE, "nobody"), (REMOVE, "flooder")] {
        let (upstream, served, line, _first) = held(&keys, queue).await;
        let mut flood = Vec::new();
        for _ in 0..7 {
            flood.push(call(&line, path, flooder, 9_000).await);
        }
        served.until_queued(7).await;
        let shed = call(&line, path, flooder, 2_500).await.answer().await;
        assert_eq!(shed.unwrap().status().code(), Code::ResourceExhausted);
        let mut others = Vec::new();
        for other in OTHERS {
            others.push(call(&line, path, other, 2_500).await);
        }
        // Its answer shows that ferry has judged the calls before it.
        let shed = call(&line, path, flooder, 9_000).await.answer().await;
        assert_eq!(shed.unwrap().status().code(), Code::ResourceExhausted);
        upstream.answer_all();
        let mut served = 0;
        for other in others {
            served += usize::from(other.answer().await.unwrap().status().code() == Code::Ok);
        }
        assert!(served >= 3, "{path}, {flooder}: {served}");
    }
}

#[tokio::test]
async fn the_method_with_the_higher_priority_goes_first() {
    let queue = "queue: {max_wait: 50s}";
    for (urgent, other, priorities) in [(CREATE, REMOVE, (2, 1)), (REMOVE, CREATE, (1, 2))] {
        let (batched, limited) = priorities;
        let keys = format!("{queue}\n    priority: {batched}\n    window: {{max_entries: 1}}");
        let limited = format!("{queue}, priority: {limited}");
        let (upstream, served, line, first) = held(&keys, &limited).await;
        let mut calls = vec![first];
        for (path, who, queued) in [(other, "other", 10), (urgent, "urgent", 20)] {
            for _ in 0..10 {
                calls.push(call(&line, path, who, 1).await);
            }
            served.until_queued(queued).await;
        }
        let order = order(&upstream, calls).await;
        assert_eq!(order[..10], ["urgent"; 10], "{urgent}: {order:?}");
    }
}
