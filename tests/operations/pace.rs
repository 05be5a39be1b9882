//! Tests the metrics for each method's pace and queueing delay.

use ferry_base::telemetry::names::{LIMIT_AT_FLOOR, LIMIT_PACE, LIMIT_QUEUEING_DELAY};
use tokio::time::{Instant, sleep};

use crate::support::{
    admin,
    client::{CREATE, acknowledged, grpc, old_form},
    served::{ANY, Served, policy_file},
    until,
    upstream::Upstream,
};

async fn under_little(upstream: &Upstream, more: &str) -> Served {
    let to = format!("  endpoints: [{}]", upstream.address);
    Served::by(&(policy_file(ANY, ANY, &to) + more)).await
}

async fn gauge(served: &Served, name: &str) -> f64 {
    admin::metric(served.admin(), name, &format!("method={CREATE:?}")).await
}

/// Makes one fast call and one that takes at least five times as long. Then waits until ferry
/// reports a queueing delay.
async fn slow_down(upstream: &Upstream, served: &Served) {
    let line = served.line().await;
    let began = Instant::now();
    upstream.answer();
    line.create("quick", b"s").await;
    let quick = began.elapsed();
    let slow = line.send(grpc(CREATE), old_form("slow", b"s")).await;
    upstream.until_batches(2).await;
    sleep(5 * quick).await;
    upstream.answer();
    acknowledged(slow).await;
    until("a queue shows", async || {
        gauge(served, LIMIT_QUEUEING_DELAY).await > 0.0
    })
    .await;
}

#[tokio::test]
async fn the_pace_follows_the_queueing_delay() {
    let upstream = Upstream::holding().await;
    let served = under_little(&upstream, "").await;
    slow_down(&upstream, &served).await;
    assert!(gauge(&served, LIMIT_PACE).await > gauge(&served, LIMIT_QUEUEING_DELAY).await);
}

#[tokio::test]
async fn a_limited_method_queues_without_a_pace() {
    let upstream = Upstream::holding().await;
    let limited = format!("    mode: off\nlimited: [{}]\n", &CREATE[1..]);
    let served = under_little(&upstream, &limited).await;
    slow_down(&upstream, &served).await;
    assert_eq!(gauge(&served, LIMIT_PACE).await, 0.0);
}

#[tokio::test]
async fn a_method_starts_at_the_floor() {
    let upstream = Upstream::holding().await;
    let served = under_little(&upstream, "").await;
    let line = served.line().await;
    let _first = line.send(grpc(CREATE), old_form("first", b"s")).await;
    upstream.until_batches(1).await;
    assert_eq!(gauge(&served, LIMIT_AT_FLOOR).await, 1.0);
}

#[tokio::test]
async fn a_fixed_limit_shows_no_pace() {
    let upstream = Upstream::answering().await;
    let served = Served::before(upstream.address).await;
    served.line().await.create("a", b"s").await;
    let (_, text) = admin::fetch(served.admin(), "/metrics").await.unwrap();
    for name in [LIMIT_PACE, LIMIT_QUEUEING_DELAY, LIMIT_AT_FLOOR] {
        assert!(!text.contains(name), "{name}");
    }
}
