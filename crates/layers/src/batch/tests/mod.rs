//! Tests the batch and limit layers together, in virtual time, over a fake upstream. Also holds the
//! fixtures that the submodules share.

mod builder;
mod busy_key;
mod cheap;
mod cold;
mod heard;
mod methods;
mod overload;
mod patient;
mod scouts;
mod shared_limit;
mod stages;
mod unsent;

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_util::future::{BoxFuture, join_all};
use tokio::{sync::mpsc, task::JoinHandle, time::sleep};
use tower::{Service, ServiceBuilder, ServiceExt};

use super::*;
use crate::limit::{Algorithm, LimitLayer, LimitSettings, OkOrFailed};

const TEN: WindowSettings = WindowSettings {
    max_entries: std::num::NonZeroU32::new(10).expect("10 is not zero"),
    max_bytes: 1 << 20,
    linger: Duration::from_millis(2),
    close: Close::Adaptive,
};

/// A test request. `identity` is its partition, and the upstream answers it with its `number`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ask {
    number: u32,
    identity: u8,
    deadline: Option<Instant>,
}

const fn ask(number: u32) -> Ask {
    Ask {
        number,
        identity: 0,
        deadline: None,
    }
}

#[derive(Default)]
struct Rules {
    window: WindowSettings,
    timeout: Option<Duration>,
    queue: QueueSettings,
    tally: Mutex<Tally>,
    /// Whether `Scheduling::shed` panics after it has counted the entries.
    panics: bool,
}

/// The counts that the batch layer reported through `Scheduling`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tally {
    cancelled: usize,
    expired: usize,
    abandoned: usize,
    ghosts: usize,
    shed: BTreeMap<&'static str, u32>,
}

impl Scheduling<Ask> for Rules {
    type Partition = u8;

    fn partition(&self, ask: &Ask) -> u8 {
        ask.identity
    }

    fn deadline(&self, ask: &Ask) -> Option<Instant> {
        ask.deadline
    }

    fn weight(&self, _: &Ask) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: 10,
        }
    }

    fn window(&self, _: &u8) -> WindowSettings {
        self.window
    }

    fn queue(&self, _: &u8) -> QueueSettings {
        self.queue
    }

    fn timeout(&self, _: &u8) -> Option<Duration> {
        self.timeout
    }

    fn shed(&self, _: &u8, entries: u32, reason: ShedReason) {
        *self
            .tally
            .lock()
            .expect("no test panics under it")
            .shed
            .entry(reason.name())
            .or_default() += entries;
        assert!(!self.panics, "told of a refusal");
    }

    fn sealed(&self, _: &u8, sealing: &Sealing<'_>) {
        let mut tally = self.tally.lock().expect("no test panics under it");
        tally.cancelled += sealing.cancelled;
        tally.expired += sealing.expired;
    }

    fn answered(&self, _: &u8, answering: &Answering<'_>) {
        let mut tally = self.tally.lock().expect("no test panics under it");
        tally.abandoned += answering.abandoned;
        tally.ghosts += answering.ghosts;
    }
}

impl Rules {
    fn tally(&self) -> Tally {
        self.tally.lock().expect("no test panics under it").clone()
    }
}

/// A batch that holds this request fails.
const FAIL: u32 = 1_000_001;
/// A batch that holds this request panics while it is answered.
const PANIC: u32 = 1_000_002;
/// A batch that holds this request panics in `call`, before there is a future.
const PANIC_IN_CALL: u32 = 1_000_003;

/// An upstream that takes 10 ms for each batch, and answers each request with its number. It also
/// sends every batch to a channel, for the test to inspect.
#[derive(Clone)]
struct Upstream(mpsc::UnboundedSender<Arc<Vec<Ask>>>);

impl Service<Batch<Ask>> for Upstream {
    type Response = Vec<u32>;
    type Error = &'static str;
    type Future = BoxFuture<'static, Result<Vec<u32>, &'static str>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), &'static str>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, batch: Batch<Ask>) -> Self::Future {
        let numbers: Vec<u32> = batch.requests.iter().map(|ask| ask.number).collect();
        assert!(!numbers.contains(&PANIC_IN_CALL), "asked to panic");
        // The test may have dropped the receiver.
        let _ = self.0.send(batch.requests);
        Box::pin(async move {
            sleep(Duration::from_millis(10)).await;
            assert!(!numbers.contains(&PANIC), "asked to panic");
            match numbers.contains(&FAIL) {
                true => Err("no"),
                false => Ok(numbers),
            }
        })
    }
}

type Front = Batcher<Ask, Rules, u32, &'static str>;

/// Builds a stack with a fixed limit of one, so that calls queue while a batch is in flight. Also
/// returns the batches that reach the upstream, and `rules`.
fn front(rules: Rules) -> (Front, mpsc::UnboundedReceiver<Arc<Vec<Ask>>>, Arc<Rules>) {
    let (seen, batches) = mpsc::unbounded_channel();
    let rules = Arc::new(rules);
    let one = LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    };
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::clone(&rules)))
        .layer(LimitLayer::new(one))
        .service(Upstream(seen));
    (front, batches, rules)
}

fn call(front: &Front, ask: Ask) -> JoinHandle<Result<u32, BatchError<&'static str>>> {
    tokio::spawn(front.clone().oneshot(ask))
}

/// Lets the worker and the other tasks run, by sleeping for 1 ms.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

fn numbers(batch: Option<Arc<Vec<Ask>>>) -> Vec<u32> {
    batch
        .unwrap_or_default()
        .iter()
        .map(|ask| ask.number)
        .collect()
}

#[test]
#[should_panic(expected = "timers are disabled")]
fn a_runtime_without_timers_is_refused_when_the_service_is_built_and_not_under_load() {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.expect("a runtime of this thread");
    let _entered = runtime.enter();
    drop(front(Rules::default()));
}

#[tokio::test(start_paused = true)]
async fn each_caller_gets_its_own_answer() {
    let (front, ..) = front(Rules::default());
    let answers = join_all((0..2_000).map(|n| call(&front, ask(n)))).await;
    for (n, answer) in answers.into_iter().enumerate() {
        assert_eq!(
            answer.expect("no panic"),
            Ok(u32::try_from(n).expect("small"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_who_is_alone_has_its_answer_before_anybody_else_is_woken() {
    let (front, ..) = front(Rules::default());
    front.submit(ask(0)).await.expect("it is served");
    assert_eq!(front.queue().in_flight(), 1, "the worker has not heard yet");
    settle().await;
    assert_eq!(front.queue().in_flight(), 0);
}

#[tokio::test(start_paused = true)]
async fn what_comes_while_the_upstream_is_busy_is_the_next_batch() {
    let (front, mut batches, _) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let rest: Vec<_> = (1..100).map(|n| call(&front, ask(n))).collect();
    assert_eq!(
        numbers(batches.recv().await),
        [0],
        "an idle upstream gets it at once"
    );
    assert_eq!(numbers(batches.recv().await).len(), 99);
    first.await.expect("no panic").expect("it succeeds");
    join_all(rest).await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_left_while_waiting_is_never_proposed() {
    let (front, mut batches, rules) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let stays = call(&front, ask(1));
    let leaves = call(&front, ask(2));
    settle().await;
    leaves.abort();
    first.await.expect("no panic").expect("it succeeds");
    stays.await.expect("no panic").expect("it succeeds");
    batches.recv().await;
    assert_eq!(numbers(batches.recv().await), [1]);
    let expected = Tally {
        cancelled: 1,
        ..Tally::default()
    };
    assert_eq!(rules.tally(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_passes_while_waiting_is_answered_then_and_never_proposed() {
    let (front, mut batches, rules) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let started = tokio::time::Instant::now();
    let deadline = started + Duration::from_millis(5);
    let expires = call(
        &front,
        Ask {
            deadline: Some(deadline.into_std()),
            ..ask(1)
        },
    );
    assert_eq!(
        expires.await.expect("no panic"),
        Err(BatchError::DeadlineExceeded)
    );
    assert_eq!(started.elapsed(), Duration::from_millis(5));
    first.await.expect("no panic").expect("it succeeds");
    call(&front, ask(2))
        .await
        .expect("no panic")
        .expect("it succeeds");
    assert_eq!(numbers(batches.recv().await), [0]);
    assert_eq!(numbers(batches.recv().await), [2]);
    assert_eq!(rules.tally().expired, 1);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_leaves_after_the_proposal_disturbs_nobody() {
    let (front, mut batches, rules) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let callers: Vec<_> = (1..4).map(|n| call(&front, ask(n))).collect();
    first.await.expect("no panic").expect("it succeeds");
    batches.recv().await;
    assert_eq!(numbers(batches.recv().await), [1, 2, 3]);
    settle().await;
    callers[1].abort();
    let [one, _, three] = <[_; 3]>::try_from(callers).expect("three");
    assert_eq!(one.await.expect("no panic"), Ok(1));
    assert_eq!(three.await.expect("no panic"), Ok(3));
    settle().await;
    let expected = Tally {
        abandoned: 1,
        ..Tally::default()
    };
    assert_eq!(rules.tally(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_is_gone_when_its_batch_has_been_handed_over_is_counted_as_a_ghost() {
    let rules = Arc::new(Rules::default());
    // The caller leaves during the upstream's `call`, after the last check for cancelled entries.
    let leaves = Arc::new(Mutex::new(None));
    let leaving = Arc::clone(&leaves);
    let upstream = tower::service_fn(move |batch: Batch<Ask>| {
        drop(leaving.lock().expect("no test panics under it").take());
        async move { Ok::<_, Infallible>(vec![0_u32; batch.requests.len()]) }
    });
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::clone(&rules)))
        .service(upstream);
    *leaves.lock().expect("no test panics under it") = Some(front.submit(ask(0)));
    assert_eq!(front.submit(ask(1)).await, Ok(0));
    settle().await;
    assert_eq!(rules.tally().ghosts, 1);
}

#[tokio::test(start_paused = true)]
async fn a_sealing_that_leaves_nothing_gives_the_permit_back() {
    let (front, mut batches, _) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let leaves = call(&front, ask(1));
    settle().await;
    leaves.abort();
    first.await.expect("no panic").expect("it succeeds");
    // If the only permit were lost, the stack would never answer again.
    call(&front, ask(2))
        .await
        .expect("no panic")
        .expect("it succeeds");
    batches.recv().await;
    assert_eq!(numbers(batches.recv().await), [2]);
}

#[tokio::test(start_paused = true)]
async fn entries_of_different_identity_never_share_a_batch() {
    let (front, mut batches, _) = front(Rules::default());
    let asks = (0..300).map(|number| Ask {
        identity: u8::try_from(number % 7).expect("small"),
        ..ask(number)
    });
    let answers = join_all(asks.map(|ask| call(&front, ask))).await;
    assert_eq!(answers.len(), 300);
    drop(front);
    let mut seen = 0;
    while let Some(batch) = batches.recv().await {
        assert!(
            batch.iter().all(|ask| ask.identity == batch[0].identity),
            "{batch:?}"
        );
        seen += batch.len();
    }
    assert_eq!(seen, 300);
}

#[tokio::test(start_paused = true)]
async fn the_window_that_has_waited_longest_leaves_first() {
    let (front, mut batches, _) = front(Rules::default());
    let mut calls = vec![call(&front, ask(0))];
    settle().await;
    for identity in [5, 3, 4] {
        calls.push(call(
            &front,
            Ask {
                identity,
                ..ask(u32::from(identity))
            },
        ));
        settle().await;
    }
    join_all(calls).await;
    for expected in [0, 5, 3, 4] {
        assert_eq!(numbers(batches.recv().await), [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_batch_is_told_to_each_of_its_callers_and_to_no_other() {
    let (front, ..) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    let failing = [call(&front, ask(1)), call(&front, ask(FAIL))];
    let other = call(
        &front,
        Ask {
            identity: 1,
            ..ask(7)
        },
    );
    assert_eq!(first.await.expect("no panic"), Ok(0));
    for caller in failing {
        assert_eq!(
            caller.await.expect("no panic"),
            Err(BatchError::Upstream("no"))
        );
    }
    assert_eq!(other.await.expect("no panic"), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_panics_answers_its_callers_and_frees_its_permit() {
    let (front, ..) = front(Rules::default());
    for panics in [PANIC, PANIC_IN_CALL] {
        let lost = call(&front, ask(panics));
        assert_eq!(
            lost.await.expect("the caller does not panic"),
            Err(BatchError::Unanswered)
        );
        assert_eq!(call(&front, ask(1)).await.expect("no panic"), Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_that_panics_when_it_is_told_something_harms_no_caller() {
    struct Panics;
    impl Scheduling<u32> for Panics {
        type Partition = u32;
        fn partition(&self, number: &u32) -> u32 {
            *number
        }
        fn window(&self, _: &u32) -> WindowSettings {
            WindowSettings {
                max_entries: std::num::NonZeroU32::MIN,
                ..WindowSettings::default()
            }
        }
        fn partition_limit(&self, _: &u32) -> Option<PartitionLimit<u32>> {
            Some(PartitionLimit {
                kind: 0,
                max: 1,
                overflow: 9,
            })
        }
        fn overflowed(&self, _: &u32, _: u32) {
            panic!("told of an overflow");
        }
        fn sealed(&self, _: &u32, _: &Sealing<'_>) {
            panic!("told of a sealing");
        }
        fn answered(&self, _: &u32, _: &Answering<'_>) {
            panic!("told of an answer");
        }
    }
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Panics)))
        .service(tower::service_fn(async |batch: Batch<u32>| {
            Ok::<_, Infallible>(batch.requests.to_vec())
        }));
    for _ in 0..2 {
        let both = [1, 2].map(|number| front.submit(number));
        assert_eq!(join_all(both).await, [Ok(1), Ok(2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_accepted_is_answered_after_the_last_handle_is_gone() {
    let (front, ..) = front(Rules::default());
    let calls: Vec<_> = (0..50).map(|n| call(&front, ask(n))).collect();
    drop(front);
    for (n, answer) in join_all(calls).await.into_iter().enumerate() {
        assert_eq!(
            answer.expect("no panic"),
            Ok(u32::try_from(n).expect("small"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_call_of_several_entries_the_worker_rests() {
    /// Each request is a number of entries. Counts the calls of `queue`, to detect a worker that
    /// spins.
    struct Several(Mutex<u32>);
    impl Scheduling<u32> for Several {
        type Partition = ();
        fn partition(&self, _: &u32) {}
        fn weight(&self, entries: &u32) -> Weight {
            Weight {
                entries: *entries,
                overhead: 0,
                bytes: 10,
            }
        }
        fn queue(&self, (): &()) -> QueueSettings {
            *self.0.lock().expect("no test panics under it") += 1;
            QueueSettings::default()
        }
    }
    let rules = Arc::new(Several(Mutex::new(0)));
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::clone(&rules)))
        .service(tower::service_fn(async |batch: Batch<u32>| {
            Ok::<_, Infallible>(batch.requests.to_vec())
        }));
    assert_eq!(front.submit(3).await, Ok(3));
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    let looks = *rules.0.lock().expect("no test panics under it");
    assert!(looks < 20, "{looks} for one call");
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_does_not_split_is_an_error_to_all() {
    let short = tower::service_fn(|batch: Batch<Ask>| async move {
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len() - 1])
    });
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules::default())))
        .service(short);
    let answers = join_all((0..3).map(|n| front.clone().oneshot(ask(n)))).await;
    for answer in answers {
        assert!(
            matches!(answer, Err(BatchError::Unsplittable { .. })),
            "{answer:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_window_that_small_entries_fill_by_bytes_leaves_at_once() {
    /// Each request is a number of bytes.
    struct Bytes;
    impl Scheduling<usize> for Bytes {
        type Partition = ();
        fn partition(&self, _: &usize) {}
        fn weight(&self, bytes: &usize) -> Weight {
            Weight {
                entries: 1,
                overhead: 0,
                bytes: *bytes,
            }
        }
        fn window(&self, (): &()) -> WindowSettings {
            WindowSettings {
                max_bytes: 64 << 10,
                linger: Duration::from_secs(4),
                close: Close::Fixed,
                ..WindowSettings::default()
            }
        }
    }
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Bytes)))
        .service(tower::service_fn(async |batch: Batch<usize>| {
            Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
        }));
    let started = tokio::time::Instant::now();
    let large = front.submit(60 << 10);
    sleep(Duration::from_millis(5)).await;
    let small: Vec<_> = (0..60).map(|_| front.submit(100)).collect();
    large.await.expect("it succeeds");
    assert_eq!(started.elapsed(), Duration::from_millis(5));
    drop(small);
}
