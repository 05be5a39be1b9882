//! Tests that the worker sends a scout after its batch. `limit/little/entry_cost.rs` explains
//! scouts.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_scout_reaches_the_upstream_after_its_batch() {
    let sizes = Arc::<Mutex<Vec<usize>>>::default();
    let seen = Arc::clone(&sizes);
    let calls = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules::default())))
        .layer(LimitLayer::new(LimitSettings::default()))
        .service_fn(move |batch: Batch<Ask>| {
            let seen = Arc::clone(&seen);
            async move {
                seen.lock().unwrap().push(batch.requests.len());
                sleep(Duration::from_millis(5)).await;
                Ok::<_, Infallible>(Replicate(()))
            }
        });
    // Submit on the worker's thread, so that all calls are queued before the worker runs.
    let burst = async move { join_all((0..5).map(|number| calls.submit(ask(number)))).await };
    assert!(tokio::spawn(burst).await.unwrap().iter().all(Result::is_ok));
    assert_eq!(*sizes.lock().unwrap(), [1, 3, 1]);
}
