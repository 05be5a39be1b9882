//! The memory budget of a real process, in front of an upstream that has stalled.

use ferry::telemetry::names;
use tonic::Code;

use crate::support::{
    admin::metric,
    client::{CREATE, Line, grpc, old_form},
    process::Sidecar,
    served::{ANY, one_at_a_time, policy_file},
    until,
    upstream::Upstream,
};

const LIMIT: f64 = (64 << 20) as f64;

#[tokio::test]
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

    upstream.answer_all();
    let mut answered = Vec::new();
    for (n, call) in calls.into_iter().enumerate() {
        let status = call.answer().await.expect("no reset").status();
        match status.code() {
            Code::Ok => answered.push(n.to_string()),
            code => assert_eq!(code, Code::Unavailable, "{status}"),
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
