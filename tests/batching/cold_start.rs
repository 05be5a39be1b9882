//! Tests that the first calls of a write merge in front of a slow server. The simulator cannot test
//! this, because it does not run the proxy's own checks.

use ferry_wire::frame::framed;

use crate::support::{
    admin,
    client::{Line, acknowledged, grpc},
    policies,
    process::Sidecar,
    root, until,
    upstream::Upstream,
};

const PUT: &str = "/records.Records/Put";
const PUT_ALL: &str = "/records.Records/PutAll";
const CALLS: usize = 20;

/// Starts a sidecar with the default algorithm, capped at one batch in flight so that the order of
/// batches is deterministic.
async fn in_front_of(upstream: &Upstream, lone_call: &str) -> Sidecar {
    Sidecar::with_policy(&policies::newest(&format!(
        "upstream: {{endpoints: [http://{}], limit: {{max: 1}}, batch_timeout: 100s}}\n\
         descriptors: [{}]\n\
         methods: [{{selector: records.Records/Put, call: records.Records/PutAll, \
         batched_field: records, lift: {{fields: {{record: records}}}}, apart_by: [], lone_call: {lone_call}, \
         cheap_entries: true, queue: {{max_wait: 1m}}}}]",
        upstream.address,
        root().join("tests/proto/records.proto").display()
    )))
    .await
}

#[tokio::test]
async fn the_calls_behind_the_first_leave_in_one_batch() {
    for (lone_call, first) in [("unchanged", PUT), ("batched", PUT_ALL)] {
        let upstream = Upstream::holding().await;
        let ferry = in_front_of(&upstream, lone_call).await;
        let line = Line::open(ferry.address).await;
        let mut calls = Vec::new();
        for _ in 0..CALLS {
            // A request with an empty record.
            calls.push(line.send(grpc(PUT), framed(&[10, 0])).await);
            upstream.until_batches(1).await;
        }
        until("the others wait or have left", async || {
            let queued = admin::metric(ferry.admin, "ferry_queued_entries", "").await;
            queued as usize == CALLS - 1 || upstream.batches().len() > 1
        })
        .await;
        upstream.answer_all();
        for call in calls {
            acknowledged(call).await;
        }
        let paths = Vec::from_iter(upstream.batches().into_iter().map(|seen| seen.path));
        assert_eq!(paths, [first, PUT_ALL], "{lone_call}");
    }
}

#[tokio::test]
async fn calls_merge_before_any_has_succeeded() {
    let upstream = Upstream::holding().await;
    upstream.refuse(tonic::Status::already_exists("it exists"));
    let ferry = in_front_of(&upstream, "unchanged").await;
    let line = Line::open(ferry.address).await;
    let first = line.send(grpc(PUT), framed(&[10, 0])).await;
    upstream.until_batches(1).await;
    let mut calls = Vec::new();
    for _ in 0..CALLS {
        calls.push(line.send(grpc(PUT), framed(&[10, 0])).await);
    }
    until("they wait or have left", async || {
        let queued = admin::metric(ferry.admin, "ferry_queued_entries", "").await;
        queued as usize == CALLS || upstream.batches().len() > 1
    })
    .await;
    upstream.answer_all();
    first.answer().await.unwrap();
    for call in calls {
        acknowledged(call).await;
    }
    assert_eq!(upstream.batches().len(), 2);
}
