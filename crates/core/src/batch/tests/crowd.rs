//! Many services, each with a limit of its own, in front of one upstream.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tokio::{sync::Semaphore, task::JoinSet};
use tower::service_fn;

use super::*;

#[tokio::test(start_paused = true)]
async fn twelve_sidecars_at_an_upstream_that_works_on_one_batch_keep_one_each_in_flight() {
    let origin = crate::clock::now();
    let (turn, in_flight) = (Arc::new(Semaphore::new(1)), Arc::new(AtomicU32::new(0)));
    let counted = Arc::clone(&in_flight);
    let upstream = service_fn(move |batch: Batch<Ask>| {
        let (turn, counted) = (Arc::clone(&turn), Arc::clone(&counted));
        async move {
            counted.fetch_add(1, Relaxed);
            // No two batches take the same way, or those that left together would stay together.
            sleep(Duration::from_millis(u64::from(
                batch.requests[0].number % 3,
            )))
            .await;
            let _turn = turn.acquire().await;
            sleep(Duration::from_millis(2)).await;
            counted.fetch_sub(1, Relaxed);
            Ok::<_, Infallible>(vec![(); batch.requests.len()])
        }
    });
    let mut callers = JoinSet::new();
    for _ in 0..12 {
        let rules = Rules {
            window: TEN,
            ..Rules::default()
        };
        let front = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(rules)))
            .layer(LimitLayer::new(LimitSettings::default()).aligned(origin))
            .service(upstream.clone());
        for number in 0..83 {
            let front = front.clone();
            callers.spawn(async move { while front.submit(ask(number)).await.is_ok() {} });
        }
    }
    sleep(Duration::from_secs(41)).await;
    for _ in 0..20 {
        sleep(Duration::from_millis(101)).await;
        assert!(
            (11..=12).contains(&in_flight.load(Relaxed)),
            "{in_flight:?}"
        );
    }
    assert!(callers.try_join_next().is_none(), "a call has failed");
}
