//! Tests the settings of `Builder`.

use std::{io, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use tokio::time::{Instant, sleep, timeout};
use tower::{Service as _, ServiceExt as _};

use crate::{
    batch::{BatchError, Batched, Builder, WithCause},
    limit::{Algorithm, LimitSettings},
};

const BATCH_TIME: Duration = Duration::from_millis(300);

/// Builds a service that echoes its items. It runs one batch of up to two items at a time, for
/// `BATCH_TIME` each.
fn slow(builder: Builder<u32>) -> Batched<u32, u32, io::Error> {
    let serial = LimitSettings {
        max: 1,
        ..LimitSettings::default()
    };
    builder.size(2).limit(serial).build(async |items| {
        sleep(BATCH_TIME).await;
        Ok(items)
    })
}

#[tokio::test(start_paused = true)]
async fn size_and_key_bound_batches() {
    let builder = Builder::new().size(3).key(|item: &u32| item % 2);
    let batched = builder.build(async |all| io::Result::Ok(vec![all.clone(); all.len()]));
    let batches = join_all((0..12).map(|item| batched.submit(item))).await;
    for (item, batch) in (0..).zip(batches) {
        let first = item / 6 * 6 + item % 2;
        assert_eq!(batch.unwrap(), [first, first + 2, first + 4]);
    }
}

#[tokio::test(start_paused = true)]
async fn callers_share_an_error_that_is_not_clone() {
    let batched: Batched<u32, (), _> = Builder::new().build(async |_| Err(io::Error::other("no")));
    for answer in join_all([batched.submit(1), batched.submit(2)]).await {
        assert!(matches!(answer, Err(BatchError::Upstream(it)) if it.to_string() == "no"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_function_skips_the_linger() {
    let (batched, start) = (slow(Builder::new().linger(BATCH_TIME * 10)), Instant::now());
    batched.submit(1).await.unwrap();
    assert_eq!(start.elapsed(), BATCH_TIME);
}

#[tokio::test(start_paused = true)]
async fn overload_sheds_by_default() {
    let batched = slow(Builder::new());
    let answers = join_all((0..100).map(|item| batched.submit(item))).await;
    assert!(
        answers
            .iter()
            .any(|it| matches!(it, Err(BatchError::Shed { .. })))
    );
}

#[tokio::test(start_paused = true)]
async fn backpressure_sheds_nothing() {
    for capacity in [1, 50, usize::MAX] {
        let batched = slow(Builder::new().backpressure(capacity));
        let answers = join_all((0..100).map(|item| batched.submit(item))).await;
        assert!(answers.into_iter().map(Result::unwrap).eq(0..100));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_is_not_ready_until_cancelled_items_leave() {
    let mut batched = slow(Builder::new().backpressure(1));
    let running = batched.ready().await.unwrap().call(0);
    drop(batched.ready().await.unwrap().call(1));
    assert!(batched.ready().now_or_never().is_none());
    assert_eq!(batched.oneshot(2).await.unwrap(), 2);
    assert_eq!(running.await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_busy_function_gets_the_next_batch_after_the_linger() {
    let linger = Duration::from_millis(20);
    let batched = Builder::new()
        .linger(linger)
        .build(async |all: Vec<Instant>| {
            let waits = all.iter().map(Instant::elapsed).collect();
            sleep(BATCH_TIME).await;
            io::Result::Ok(waits)
        });
    batched.submit(Instant::now()).await.unwrap();
    tokio::spawn(batched.clone().oneshot(Instant::now()));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(batched.submit(Instant::now()).await.unwrap(), linger);
}

#[tokio::test(start_paused = true)]
async fn tasks_that_are_ready_share_the_batch_of_a_busy_function() {
    let batched = Builder::new()
        .linger(Duration::ZERO)
        .build(async |all: Vec<u32>| {
            sleep(BATCH_TIME).await;
            io::Result::Ok(vec![all.len(); all.len()])
        });
    batched.submit(0).await.unwrap();
    tokio::spawn(batched.clone().oneshot(0));
    sleep(BATCH_TIME / 2).await;
    let callers = (0..8).map(|turns| {
        let batched = batched.clone();
        tokio::spawn(async move {
            // Half of the callers become ready only after the first caller has woken the worker.
            if turns % 2 == 1 {
                tokio::spawn(async {}).await.unwrap();
            }
            batched.oneshot(turns).await.unwrap()
        })
    });
    for size in join_all(callers).await {
        assert_eq!(size.unwrap(), 8);
    }
}

#[tokio::test(start_paused = true)]
async fn boxed_errors_pass_towers_layers_with_their_cause() {
    async fn printed<E>(error: fn() -> E) -> String
    where
        E: std::fmt::Debug + std::fmt::Display + Send + Sync + 'static,
    {
        let writes =
            Builder::new().build(move |_: Vec<u32>| async move { Err::<Vec<()>, E>(error()) });
        let asked = async {
            writes.submit(1).await.map_err(WithCause)?;
            anyhow::Ok(())
        };
        let directly = asked.await.unwrap_err().to_string();
        let layers = tower::ServiceBuilder::new().buffer(1);
        let layered = layers.map_err(WithCause).service(writes).oneshot(1).await;
        assert_eq!(layered.unwrap_err().to_string(), directly);
        directly
    }
    let boxed = printed(|| tower::BoxError::from("no space")).await;
    assert_eq!(boxed, "the batch failed: no space");
    let chained = printed(|| anyhow::anyhow!("no space").context("cannot sync")).await;
    assert_eq!(chained, "the batch failed: cannot sync: no space");
    let nested = || tower::BoxError::from(anyhow::anyhow!("no space").context("cannot sync"));
    assert_eq!(printed(nested).await, chained);
}

#[tokio::test(start_paused = true)]
async fn a_fixed_limit_of_one_keeps_the_order() {
    let one = LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    };
    let builder = Builder::new().size(3).limit(one).backpressure(50);
    let writes = builder.build(async |items: Vec<u32>| {
        // One batch takes far longer than the others.
        sleep(BATCH_TIME * if items.contains(&100) { 1_000 } else { 1 }).await;
        io::Result::Ok(vec![Instant::now(); items.len()])
    });
    let mut answers = Vec::new();
    for item in 0..200 {
        answers.push(writes.clone().ready().await.unwrap().call(item));
    }
    let ended = join_all(answers).await.into_iter().map(Result::unwrap);
    assert!(ended.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn a_fixed_linger_holds_partial_batches_under_every_limit() {
    // The longer linger exceeds the wait after which items are shed by default.
    for linger in [Duration::from_millis(20), Duration::from_secs(5)] {
        for &algorithm in Algorithm::ALL {
            let limit = LimitSettings {
                algorithm,
                ..LimitSettings::default()
            };
            let builder = Builder::new().size(3).fixed_linger(linger).limit(limit);
            let waits = builder.build(async |all: Vec<Instant>| {
                io::Result::Ok(all.iter().map(Instant::elapsed).collect())
            });
            for (items, expected) in [(1, linger), (2, linger), (3, Duration::ZERO)] {
                for wait in join_all((0..items).map(|_| waits.submit(Instant::now()))).await {
                    assert_eq!(wait.unwrap(), expected, "{algorithm:?}, {items} items");
                }
            }
        }
    }
}

#[test]
fn only_a_linger_without_effect_counts_as_ignored() {
    let adaptive = || Builder::<u32>::new().limit(LimitSettings::default());
    let lingering = || Builder::<u32>::new().linger(BATCH_TIME);
    assert!(!adaptive().ignores_linger());
    assert!(!lingering().ignores_linger());
    assert!(lingering().limit(LimitSettings::default()).ignores_linger());
    let fixed = adaptive().linger(BATCH_TIME).fixed_linger(BATCH_TIME);
    assert!(!fixed.ignores_linger());
    assert!(fixed.linger(BATCH_TIME).ignores_linger());
}

#[tokio::test(start_paused = true)]
async fn an_item_that_times_out_in_the_queue_is_not_sent() {
    let builder = Builder::new().fixed_linger(BATCH_TIME).backpressure(10);
    let batched = builder.build(async |all: Vec<u32>| io::Result::Ok(vec![all.clone(); all.len()]));
    let hasty = timeout(BATCH_TIME / 2, batched.submit(1));
    let (expired, batch) = tokio::join!(hasty, batched.submit(2));
    assert!(expired.is_err());
    assert_eq!(batch.unwrap(), [2]);
}
