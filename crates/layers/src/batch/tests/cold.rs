//! Tests bursts under a limit that has just started. No call may be shed while the upstream has
//! spare capacity.

use tokio::sync::Semaphore;

use super::*;

/// Requests share a batch if they are equal.
struct Equal;

impl Scheduling<u32> for Equal {
    type Partition = u32;

    fn partition(&self, request: &u32) -> u32 {
        *request
    }

    fn window(&self, _: &u32) -> WindowSettings {
        TEN
    }
}

/// Sends `bursts` one after another to an upstream with this many `workers`, each of which takes
/// `millis` for a batch. Asserts that no call fails, and returns how long the last burst took.
async fn bursts(bursts: &[&[u32]], workers: usize, millis: u64) -> Duration {
    let workers = Arc::new(Semaphore::new(workers));
    let service = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Equal)))
        .layer(LimitLayer::new(LimitSettings::default()))
        .service_fn(move |batch: Batch<u32>| {
            let workers = Arc::clone(&workers);
            async move {
                let _worker = workers.acquire().await;
                sleep(Duration::from_millis(millis)).await;
                Ok::<_, Infallible>(batch.requests.to_vec())
            }
        });
    let mut took = Duration::ZERO;
    for burst in bursts {
        let began = tokio::time::Instant::now();
        let answers = join_all(burst.iter().map(|request| service.submit(*request))).await;
        let shed = answers.iter().filter(|answer| answer.is_err()).count();
        assert_eq!(shed, 0, "of {}", burst.len());
        took = began.elapsed();
    }
    took
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_a_fixed_limit_would_serve_is_served() {
    // Eight workers take 0.9 s for 72 batches, and would take 9 s for 720 direct calls. The limit
    // begins at one, and takes a few round trips to rise.
    let took = bursts(&[&[0; 720]], 8, 100).await;
    assert!(took < Duration::from_millis(1_600), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_large_burst_after_small_ones_is_served() {
    bursts(&[&[0], &[0; 40], &[0; 40], &[0; 2_000]], 64, 200).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_cannot_share_a_batch_pass_as_forwarded_ones_do() {
    let distinct: Vec<u32> = (0..200).collect();
    for millis in [200, 3_000] {
        for count in 1..=4 {
            let took = bursts(&vec![&distinct[..]; count], 1_000, millis).await;
            assert!(took.as_millis() < u128::from(millis) * 3, "{took:?}");
        }
    }
}
