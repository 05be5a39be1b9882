//! Tests a window with `max_entries` and a `linger` under the default limit, which may hold calls
//! beyond their linger.

use std::time::Duration;

use ferry_wire::frame::framed;

use crate::support::{
    admin,
    client::{Line, acknowledged, grpc},
    policies,
    process::Sidecar,
    root, until,
    upstream::Upstream,
};

const CALLS: usize = 20;

#[tokio::test]
async fn the_limit_holds_calls_beyond_their_linger() {
    let upstream = Upstream::holding().await;
    let ferry = Sidecar::with_policy(&policies::newest(&format!(
        "upstream: {{endpoints: [http://{}], batch_timeout: 100s}}\n\
         descriptors: [{}]\n\
         methods: [{{selector: records.Records/Put, call: records.Records/PutAll, \
         batched_field: records, lift: {{fields: {{record: records}}}}, apart_by: [], \
         window: {{max_entries: 100, linger: 5ms}}}}]",
        upstream.address,
        root().join("tests/proto/records.proto").display()
    )))
    .await;
    let line = Line::open(ferry.address).await;
    let mut calls = Vec::new();
    for _ in 0..CALLS {
        // A request with an empty record, in a linger of its own.
        calls.push(
            line.send(grpc("/records.Records/Put"), framed(&[10, 0]))
                .await,
        );
        upstream.until_batches(1).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    until("the others wait or have left", async || {
        let queued = admin::metric(ferry.admin, "ferry_queued_entries", "").await;
        queued as usize == CALLS - 1 || upstream.batches().len() > 1
    })
    .await;
    assert_eq!(upstream.batches().len(), 1);

    upstream.answer_all();
    for call in calls {
        acknowledged(call).await;
    }
    assert!(upstream.batches().len() < CALLS, "no calls were merged");
}
