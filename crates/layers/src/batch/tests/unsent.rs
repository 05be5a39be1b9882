//! Tests which failed calls are blamed on the limit, and which bottleneck the limit's diagnosis
//! names.

use tokio::time::timeout;

use super::*;
use crate::{
    clock::now,
    internal::LimitViewExt as _,
    limit::{Bottleneck, Classify, Diagnosis, Outcome},
};

const WORK: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone)]
struct Always(Outcome);

impl<R, E> Classify<R, E> for Always {
    fn classify(&self, _: &Result<R, E>) -> Outcome {
        self.0
    }
}

/// A load of 200 calls a second for ten seconds. By default, the server is serial and can serve
/// half of them.
struct Load {
    limit: LimitSettings,
    window: WindowSettings,
    workers: usize,
    outcome: Outcome,
    /// The number of the first call that is never answered.
    hangs_from: u32,
    /// Whether calls carry a deadline. Either way, callers cancel after `TIMEOUT`.
    has_deadline: bool,
}

struct Seen {
    /// Calls that did not reach the server.
    missing: u64,
    counted: Unsent,
    diagnosis: Diagnosis,
}

impl Load {
    fn under(algorithm: Algorithm, max: u32) -> Self {
        Self {
            limit: LimitSettings {
                algorithm,
                min: 1,
                max,
            },
            window: TEN,
            workers: 1,
            outcome: Outcome::Success,
            hangs_from: u32::MAX,
            has_deadline: true,
        }
    }

    async fn run(self) -> Seen {
        const CALLS: u32 = 2_000;
        let rules = Rules {
            window: self.window,
            ..Rules::default()
        };
        let limit = LimitLayer::classified(self.limit, Always(self.outcome));
        let workers = Arc::new(tokio::sync::Semaphore::new(self.workers));
        let sent = Arc::new(Mutex::new(0));
        let arrived = Arc::clone(&sent);
        let patient = KindSettings::new(Wait::WhileCallerWaits, false);
        let front = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(rules)).with_kinds([patient]))
            .layer(limit.clone())
            .service_fn(move |batch: Batch<Ask>| {
                *arrived.lock().unwrap() += batch.entries;
                let workers = Arc::clone(&workers);
                async move {
                    let _worker = workers.acquire().await;
                    if batch.requests[0].number >= self.hangs_from {
                        std::future::pending::<()>().await;
                    }
                    sleep(WORK).await;
                    Ok::<_, Infallible>(Replicate(()))
                }
            });
        for number in 0..CALLS {
            let deadline = self.has_deadline.then(|| now() + TIMEOUT);
            tokio::spawn(timeout(
                TIMEOUT,
                front.submit(Ask {
                    deadline,
                    ..ask(number)
                }),
            ));
            sleep(Duration::from_millis(5)).await;
        }
        let diagnosis = limit.view().diagnose(0, 0, false);
        sleep(Duration::from_secs(60)).await;
        let counted = front.queue().take_unsent().pop();
        assert!(front.queue().take_unsent().is_empty());
        Seen {
            missing: u64::from(CALLS - *sent.lock().unwrap()),
            counted: counted.map(|kind| kind.calls).unwrap_or_default(),
            diagnosis,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn overload_counts_each_unsent_call_once() {
    for &algorithm in Algorithm::ALL {
        let seen = Load::under(algorithm, 3).run().await;
        assert!(seen.missing > 500, "{algorithm:?}");
        assert_eq!(
            seen.counted.shed + seen.counted.expired,
            seen.missing,
            "{algorithm:?}"
        );
        let latencies = seen.diagnosis.latencies.unwrap();
        assert!(
            latencies.least < 2 * WORK && latencies.present >= WORK,
            "{latencies:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn callers_without_a_deadline_count_as_cancelled() {
    let mut load = Load::under(Algorithm::Little, 256);
    load.has_deadline = false;
    let seen = load.run().await;
    assert!(seen.missing > 500);
    assert_eq!(seen.counted.cancelled, seen.missing);
}

#[tokio::test(start_paused = true)]
async fn calls_lost_in_a_linger_do_not_count() {
    for algorithm in [Algorithm::Little, Algorithm::Fixed] {
        let mut load = Load::under(algorithm, 256);
        load.has_deadline = false;
        load.window = WindowSettings {
            max_entries: std::num::NonZeroU32::new(10_000).unwrap(),
            close: Close::Fixed,
            linger: 4 * TIMEOUT,
            ..TEN
        };
        let seen = load.run().await;
        assert!(seen.missing > 500);
        assert_eq!(seen.counted, Unsent::default(), "{algorithm:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_diagnosis_names_the_bottleneck() {
    let little = || Load::under(Algorithm::Little, 256);
    let single = WindowSettings {
        max_entries: std::num::NonZeroU32::MIN,
        ..TEN
    };
    for (load, expected) in [
        (little(), Bottleneck::Estimate),
        (Load::under(Algorithm::Fixed, 1), Bottleneck::Fixed),
        (
            Load {
                workers: 100,
                window: single,
                ..Load::under(Algorithm::Little, 4)
            },
            Bottleneck::Max,
        ),
        (
            Load {
                hangs_from: 1_000,
                ..little()
            },
            Bottleneck::Stall,
        ),
        (
            Load {
                outcome: Outcome::Unavailable,
                ..little()
            },
            Bottleneck::Stall,
        ),
        (
            Load {
                outcome: Outcome::Exhausted,
                ..little()
            },
            Bottleneck::Refusals,
        ),
    ] {
        assert_eq!(load.run().await.diagnosis.bottleneck, expected);
    }
}

/// Makes 40 calls a second for 15 s, with `cheap_entries`. The server takes 20 ms for a batch at
/// first, and `work` from call 80 on. Returns how many calls were sent and failed, and how many
/// were counted as late.
async fn late_calls(work: Duration, has_deadline: bool) -> (u64, u64) {
    let sent = Arc::new(Mutex::new(0));
    let arrived = Arc::clone(&sent);
    let rules = Rules {
        window: WindowSettings::default(),
        ..Rules::default()
    };
    let kind = KindSettings::new(Wait::WhileCallerWaits, true);
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(rules)).with_kinds([kind]))
        .layer(LimitLayer::new(LimitSettings::default()))
        .service_fn(move |batch: Batch<Ask>| {
            *arrived.lock().unwrap() += u64::from(batch.entries);
            async move {
                sleep(if batch.requests[0].number < 80 {
                    WORK / 5
                } else {
                    work
                })
                .await;
                Ok::<_, Infallible>(Replicate(()))
            }
        });
    let mut calls = Vec::new();
    for number in 0..600 {
        let deadline = has_deadline.then(|| now() + TIMEOUT);
        let answer = front.submit(Ask {
            deadline,
            ..ask(number)
        });
        calls.push(tokio::spawn(timeout(TIMEOUT, answer)));
        sleep(Duration::from_millis(25)).await;
    }
    sleep(Duration::from_secs(60)).await;
    let mut failed = *sent.lock().unwrap();
    for call in calls {
        failed -= u64::from(matches!(call.await, Ok(Ok(Ok(())))));
    }
    let counted = front.queue().take_unsent().pop();
    (failed, counted.map_or(0, |kind| kind.late()))
}

#[tokio::test(start_paused = true)]
async fn calls_that_were_held_too_long_count_as_late() {
    for has_deadline in [true, false] {
        let (failed, late) = late_calls(Duration::from_millis(313), has_deadline).await;
        assert!(
            failed > 50 && late.abs_diff(failed) <= failed / 20,
            "{has_deadline}: {late} of {failed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_slower_than_the_deadline_is_not_blamed_on_the_limit() {
    for has_deadline in [true, false] {
        let (failed, late) = late_calls(Duration::from_millis(700), has_deadline).await;
        assert!(
            failed > 50 && late == 0,
            "{has_deadline}: {late} of {failed}"
        );
    }
}
