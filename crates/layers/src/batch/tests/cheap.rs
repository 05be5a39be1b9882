//! Tests the default limit with `cheap_entries`: a batch costs the upstream as much as one call.

use super::*;

const LATENCY: Duration = Duration::from_millis(25);
/// A batch with this request is never answered.
const HANGS: u32 = u32::MAX;

struct Proxy {
    calls: Batcher<Ask, Rules, (), Infallible>,
    sizes: Arc<Mutex<Vec<usize>>>,
}

impl Proxy {
    fn new(min: u32) -> Self {
        let sizes = Arc::<Mutex<Vec<usize>>>::default();
        let seen = Arc::clone(&sizes);
        let calls = ServiceBuilder::new()
            .layer(
                BatchLayer::new(Arc::new(Rules::default()))
                    .with_kinds([KindSettings::new(Wait::Default, true)]),
            )
            .layer(LimitLayer::new(LimitSettings {
                min,
                ..LimitSettings::default()
            }))
            .service_fn(move |batch: Batch<Ask>| {
                seen.lock().unwrap().push(batch.requests.len());
                async move {
                    if batch.requests[0].number == HANGS {
                        std::future::pending::<()>().await;
                    }
                    sleep(LATENCY).await;
                    Ok::<_, Infallible>(Replicate(()))
                }
            });
        Self { calls, sizes }
    }

    /// Makes ten calls per millisecond for 20 ms. Returns the sizes of their batches.
    async fn storm(&self) -> Vec<usize> {
        self.sizes.lock().unwrap().clear();
        let mut answers = Vec::new();
        for _ in 0..20 {
            answers.extend((0..10).map(|number| self.calls.submit(ask(number))));
            sleep(Duration::from_millis(1)).await;
        }
        assert!(join_all(answers).await.iter().all(Result::is_ok));
        self.sizes.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn a_cold_start_has_one_batch_in_flight() {
    assert_eq!(Proxy::new(1).storm().await, [10, 190]);
}

#[tokio::test(start_paused = true)]
async fn min_allows_more() {
    assert_eq!(Proxy::new(3).storm().await.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_quiet_time_does_not_open_the_limit() {
    let proxy = Proxy::new(1);
    for number in 0..600 {
        proxy.calls.submit(ask(number)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    // The limit stops growing at about 2 × (batches in flight + 1), which is 4 here. The calls
    // that find no permit leave after the first reply.
    let sizes = proxy.storm().await;
    assert!(sizes.len() <= 6, "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_hangs_delays_nobody() {
    let proxy = Proxy::new(1);
    proxy.storm().await;
    let _hung = proxy.calls.submit(ask(HANGS));
    sleep(LATENCY).await;
    for number in 0..200 {
        let answer = tokio::time::timeout(LATENCY * 6 / 5, proxy.calls.submit(ask(number)));
        answer.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_first_batch_that_hangs_fails_nobody() {
    let proxy = Proxy::new(1);
    let _hung = proxy.calls.submit(ask(HANGS));
    sleep(LATENCY).await;
    assert_eq!(proxy.storm().await, [200]);
}
