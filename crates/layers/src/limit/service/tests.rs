//! Tests the limiter as a tower service, in virtual time.

use std::time::Duration;

use tower::{ServiceExt, service_fn};

use super::*;

struct One;

impl Load for One {
    fn entries(&self) -> u32 {
        1
    }

    fn backlog(&self) -> u64 {
        10
    }
}

/// A rule whose limit is the last latency, in milliseconds.
#[derive(Debug)]
struct LastLatency(f64);

impl Rule for LastLatency {
    fn learn(&mut self, sample: &crate::limit::Sample) {
        self.0 = sample.rtt().as_millis() as f64;
    }

    fn limit(&self) -> f64 {
        self.0
    }
}

#[tokio::test(start_paused = true)]
async fn latency_is_measured_from_send_to_reply_and_never_with_the_wait_before() {
    let work = async |One| {
        tokio::time::sleep(Duration::from_millis(10)).await;
        Ok::<(), ()>(())
    };
    let layer = LimitLayer::with_rule(
        LimitSettings::default(),
        Box::new(LastLatency(0.0)),
        OkOrFailed,
    );
    let view = layer.view();
    let mut limited = layer.layer(service_fn(work));
    for _ in 0..100 {
        let ready = limited.ready().await.expect("the service never fails");
        // Hold the permit before sending, as a lingering window does.
        tokio::time::sleep(Duration::from_secs(1)).await;
        ready.call(One).await.expect("the service never fails");
    }
    assert_eq!(view.limit(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_place_that_is_free_beside_calls_that_hang_is_heard_of_by_all_who_wait() {
    for hanging in [1, 2] {
        let calls = Arc::new(std::sync::atomic::AtomicU32::new(0));
        let layer = LimitLayer::new(LimitSettings::default());
        let limited = layer.layer(service_fn(move |One| {
            let hangs = calls.fetch_add(1, std::sync::atomic::Ordering::Relaxed) < hanging;
            let takes = Duration::from_millis(if hangs { 3_600_000 } else { 1 });
            async move {
                tokio::time::sleep(takes).await;
                Ok::<(), ()>(())
            }
        }));
        let start = tokio::time::Instant::now();
        let callers = (0..4).map(|_| {
            let mut limited = limited.clone();
            // Each caller has its own task, so that only its own waker causes it to be polled.
            tokio::spawn(async move {
                for _ in 0..100 {
                    let ready = limited.ready().await.expect("the service never fails");
                    // The caller stops waiting after 10 ms, but the spawned call stays in flight.
                    let call = tokio::spawn(ready.call(One));
                    let _ = tokio::time::timeout(Duration::from_millis(10), call).await;
                }
            })
        });
        for caller in futures_util::future::join_all(callers).await {
            caller.expect("no panic");
        }
        let took = start.elapsed();
        assert!(took < Duration::from_secs(60), "{hanging} hang: {took:?}");
    }
}
