//! Tests the batch layer under overload: which calls it sheds on arrival, which entries it drops
//! when it seals a window, and how a batch that times out keeps its permit.

use futures_util::FutureExt;
use tower::Layer;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_queue_holds_no_more_bytes_than_its_bound() {
    let queue = QueueSettings {
        max_bytes: 50,
        ..QueueSettings::default()
    };
    let (front, _batches, rules) = front(Rules {
        queue,
        ..Rules::default()
    });
    let first = call(&front, ask(0));
    settle().await;
    let answers = join_all((1..8).map(|n| call(&front, ask(n)))).await;
    let shed = answers
        .into_iter()
        .filter(|answer| {
            matches!(
                answer,
                Ok(Err(BatchError::Shed {
                    reason: ShedReason::QueueBytes,
                    ..
                }))
            )
        })
        .count();
    assert_eq!(shed, 2, "five entries of ten bytes fit");
    assert_eq!(rules.tally().shed, BTreeMap::from([("queue_bytes", 2)]));
    first.await.expect("no panic").expect("it succeeds");
}

#[test]
fn who_comes_after_the_services_runtime_has_ended_is_told_so_and_not_to_try_again() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.expect("a runtime of this thread");
    let queue = QueueSettings {
        max_bytes: 20,
        ..QueueSettings::default()
    };
    let (front, ..) = runtime.block_on(async {
        front(Rules {
            queue,
            ..Rules::default()
        })
    });
    let _wait = [0, 1].map(|number| front.submit(ask(number)));
    drop(runtime);
    let returned = front.submit(ask(2)).now_or_never();
    assert_eq!(returned, Some(Err(BatchError::Closed)));
}

fn waiting_at_most(max_wait: Duration) -> Rules {
    let queue = QueueSettings {
        max_wait,
        ..QueueSettings::default()
    };
    Rules {
        queue,
        ..Rules::default()
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_waited_for_max_wait_is_shed_then() {
    let (front, _batches, rules) = front(waiting_at_most(Duration::from_millis(4)));
    let first = call(&front, ask(0));
    settle().await;
    let started = tokio::time::Instant::now();
    let shed = call(&front, ask(1)).await.expect("no panic");
    assert!(
        matches!(
            shed,
            Err(BatchError::Shed {
                reason: ShedReason::QueueWait,
                ..
            })
        ),
        "{shed:?}"
    );
    assert_eq!(started.elapsed(), Duration::from_millis(4));
    assert_eq!(rules.tally().shed, BTreeMap::from([("queue_wait", 1)]));
    let queue = front.queue();
    assert_eq!((queue.entries(), queue.bytes()), (0, 0), "it waits no more");
    first.await.expect("no panic").expect("it succeeds");
}

#[tokio::test(start_paused = true)]
async fn an_upstream_with_room_for_all_refuses_nobody_however_long_it_takes() {
    let rules = Arc::new(Rules::default());
    let upstream = tower::service_fn(|batch: Batch<Ask>| async move {
        sleep(3 * QueueSettings::default().max_wait).await;
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::clone(&rules)))
        .layer(LimitLayer::new(LimitSettings::default()))
        .service(upstream);
    // Before the first answer nothing is known about the upstream.
    front.submit(ask(0)).await.expect("nothing is before it");
    let mut calls = Vec::new();
    for number in 0..3_000 {
        calls.push(tokio::spawn(front.submit(ask(number))));
        sleep(Duration::from_millis(20)).await;
    }
    for call in calls {
        call.await.expect("no panic").expect("there is room");
    }
}

#[tokio::test(start_paused = true)]
async fn bounds_of_time_that_nobody_lives_to_see_are_none() {
    let (front, ..) = front(Rules {
        window: WindowSettings {
            linger: Duration::MAX,
            ..TEN
        },
        timeout: Some(Duration::MAX),
        ..waiting_at_most(Duration::MAX)
    });
    let reservation = front.reserve(&ask(0)).expect("nothing waits");
    let year = Duration::from_secs(365 * 24 * 3_600);
    assert!(reservation.until() > tokio::time::Instant::now().into_std() + year);
    drop(reservation);
    let answers = join_all((0..11).map(|n| call(&front, ask(n)))).await;
    for (n, answer) in (0..).zip(answers) {
        assert_eq!(answer.expect("no panic"), Ok(n));
    }
}

#[tokio::test(start_paused = true)]
async fn who_left_or_was_out_of_time_before_max_wait_is_not_counted_as_shed() {
    let (front, _batches, rules) = front(waiting_at_most(Duration::from_millis(4)));
    let first = call(&front, ask(0));
    settle().await;
    let leaves = call(&front, ask(1));
    let impatient = call(&front, within(2, Duration::from_millis(3)));
    let stays = call(&front, ask(3));
    settle().await;
    leaves.abort();
    let returned = impatient.await.expect("no panic");
    assert!(
        matches!(returned, Err(BatchError::DeadlineExceeded)),
        "{returned:?}"
    );
    let shed = stays.await.expect("no panic");
    assert!(matches!(shed, Err(BatchError::Shed { .. })), "{shed:?}");
    let tally = rules.tally();
    assert_eq!(tally.shed, BTreeMap::from([("queue_wait", 1)]));
    assert_eq!((tally.cancelled, tally.expired), (1, 1));
    first.await.expect("no panic").expect("it succeeds");
}

#[tokio::test(start_paused = true)]
async fn whose_callers_were_all_shed_does_not_keep_others_from_the_permit() {
    let one = LimitLayer::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    });
    let front = |max_wait| {
        let (seen, batches) = mpsc::unbounded_channel();
        let front = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(waiting_at_most(max_wait))))
            .layer(one.clone())
            .service(Upstream(seen));
        (front, batches)
    };
    // Two services share one upstream, as they do during a reload. `impatient` holds the only
    // permit, and also waits for the next one.
    let (impatient, _seen) = front(Duration::from_millis(5));
    let (patient, _seen_too) = front(Duration::from_secs(1));
    let first = call(&impatient, ask(0));
    settle().await;
    let shed = call(&impatient, ask(1));
    sleep(Duration::from_millis(3)).await; // longer than the linger
    let waits = call(&patient, ask(2));
    let shed = shed.await.expect("no panic");
    assert!(matches!(shed, Err(BatchError::Shed { .. })), "{shed:?}");
    assert_eq!(first.await.expect("no panic"), Ok(0));
    let served = tokio::time::timeout(Duration::from_millis(100), waits).await;
    assert_eq!(served.expect("in time").expect("no panic"), Ok(2));
    drop(impatient); // only now, so that dropping it cannot have freed the permit
}

#[tokio::test(start_paused = true)]
async fn who_looks_only_after_its_deadline_hears_what_became_of_its_call() {
    for max_wait in [Duration::from_millis(4), Duration::from_secs(1)] {
        let (front, ..) = front(waiting_at_most(max_wait));
        let served = front.submit(within(0, Duration::from_millis(20)));
        settle().await;
        let never_sent = front.submit(within(1, Duration::from_millis(3)));
        sleep(Duration::from_millis(30)).await;
        assert_eq!(served.await, Ok(0), "after 10 ms");
        assert_eq!(never_sent.await, Err(BatchError::DeadlineExceeded));
    }
}

/// Makes a few calls, so that the upstream's latency and throughput are known.
async fn warm_up(front: &Front) {
    for n in 0..20 {
        let calls: Vec<_> = (0..2).map(|i| call(front, ask(2 * n + i))).collect();
        join_all(calls).await;
    }
}

fn within(number: u32, slack: Duration) -> Ask {
    Ask {
        deadline: Some((tokio::time::Instant::now() + slack).into_std()),
        ..ask(number)
    }
}

#[tokio::test(start_paused = true)]
async fn who_could_not_be_answered_in_time_behind_the_backlog_is_refused_at_the_door() {
    let (front, _batches, rules) = front(Rules {
        window: TEN,
        ..Rules::default()
    });
    warm_up(&front).await;
    // One batch of one is in flight. Five full batches queue behind it, which is 50 ms of work.
    let first = call(&front, ask(0));
    settle().await;
    let backlog: Vec<_> = (1..51).map(|n| call(&front, ask(n))).collect();
    settle().await;
    // The first borderline call is admitted, since the latency estimate may be wrong.
    let doubtful = call(&front, within(89, Duration::from_millis(55)));
    settle().await;
    let refused = call(&front, within(90, Duration::from_millis(54)));
    let served = call(&front, within(91, Duration::from_millis(90)));
    let refused = refused
        .await
        .expect("no panic")
        .expect_err("no time for it");
    let BatchError::Shed {
        reason: ShedReason::Deadline,
        retry_after,
    } = refused
    else {
        panic!("{refused:?}");
    };
    assert!(
        retry_after.abs_diff(Duration::from_millis(50)) < Duration::from_millis(11),
        "the backlog's drain time, not {retry_after:?}"
    );
    assert_eq!(served.await.expect("no panic"), Ok(91));
    assert_eq!(first.await.expect("no panic"), Ok(0));
    join_all(backlog).await;
    let doubtful = doubtful.await.expect("no panic");
    assert!(matches!(doubtful, Err(BatchError::Shed { .. })));
    assert_eq!(rules.tally().shed, BTreeMap::from([("deadline", 2)]));
}

#[tokio::test(start_paused = true)]
async fn who_cannot_be_answered_in_time_any_more_falls_out_at_the_sealing() {
    let (front, mut batches, rules) = front(Rules::default());
    warm_up(&front).await;
    let first = call(&front, ask(0));
    settle().await;
    // The next batch is sealed in 9 ms, and answered in 19 ms.
    let doomed = call(&front, within(90, Duration::from_millis(15)));
    let served = call(&front, within(91, Duration::from_millis(30)));
    first.await.expect("no panic").expect("it succeeds");
    let doomed = doomed.await.expect("no panic");
    assert!(
        matches!(
            doomed,
            Err(BatchError::Shed {
                reason: ShedReason::Deadline,
                ..
            })
        ),
        "{doomed:?}"
    );
    assert_eq!(served.await.expect("no panic"), Ok(91));
    drop(front);
    let mut last = Vec::new();
    while let Some(batch) = batches.recv().await {
        last = numbers(Some(batch));
    }
    assert_eq!(last, [91]);
    assert_eq!(rules.tally().shed, BTreeMap::from([("deadline", 1)]));
}

#[tokio::test(start_paused = true)]
async fn who_falls_out_at_the_sealing_hears_why_although_the_rules_panic_when_told_of_it() {
    let (front, ..) = front(Rules {
        panics: true,
        ..Rules::default()
    });
    warm_up(&front).await;
    let first = call(&front, ask(0));
    settle().await;
    let doomed = call(&front, within(90, Duration::from_millis(15)));
    let served = call(&front, within(91, Duration::from_millis(30)));
    let doomed = doomed.await.expect("no panic");
    assert!(matches!(doomed, Err(BatchError::Shed { .. })), "{doomed:?}");
    assert_eq!(served.await.expect("no panic"), Ok(91));
    assert_eq!(first.await.expect("no panic"), Ok(0));
}

#[tokio::test(start_paused = true)]
async fn an_idle_upstream_gets_even_what_it_seems_too_slow_for() {
    let (front, mut batches, rules) = front(Rules::default());
    warm_up(&front).await;
    settle().await;
    let hasty = call(&front, within(90, Duration::from_millis(5)));
    let answer = hasty.await.expect("no panic");
    assert!(
        matches!(
            answer,
            Err(BatchError::DeadlineExceeded | BatchError::TimedOut)
        ),
        "{answer:?}"
    );
    drop(front);
    let mut last = Vec::new();
    while let Some(batch) = batches.recv().await {
        last = numbers(Some(batch));
    }
    assert_eq!(last, [90], "else a wrong guess would never be corrected");
    assert_eq!(rules.tally().shed, BTreeMap::new());
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_is_late_is_told_in_time_and_keeps_its_permit_until_its_reply() {
    let (front, mut batches, rules) = front(Rules {
        timeout: Some(Duration::from_millis(4)),
        ..Rules::default()
    });
    let started = tokio::time::Instant::now();
    let late = call(&front, ask(0));
    settle().await;
    let next = call(&front, ask(1));
    assert_eq!(late.await.expect("no panic"), Err(BatchError::TimedOut));
    assert_eq!(started.elapsed(), Duration::from_millis(4));
    assert_eq!(numbers(batches.recv().await), [0]);
    assert_eq!(numbers(batches.recv().await), [1], "with the late reply");
    assert_eq!(started.elapsed(), Duration::from_millis(10));
    assert_eq!(next.await.expect("no panic"), Err(BatchError::TimedOut));
    assert_eq!(
        rules.tally(),
        Tally::default(),
        "nobody left, nobody is lost"
    );
}

#[tokio::test(start_paused = true)]
async fn who_has_time_is_answered_although_that_of_another_in_its_batch_is_over() {
    let (front, mut batches, _) = front(Rules::default());
    let first = call(&front, ask(0));
    settle().await;
    // Their batch leaves at 10 ms, and is answered at 20 ms.
    let hasty = call(&front, within(1, Duration::from_millis(14)));
    let patient = call(&front, ask(2));
    let returned = hasty.await.expect("no panic");
    assert_eq!(returned, Err(BatchError::DeadlineExceeded));
    assert_eq!(patient.await.expect("no panic"), Ok(2));
    assert_eq!(first.await.expect("no panic"), Ok(0));
    assert_eq!(numbers(batches.recv().await), [0]);
    assert_eq!(numbers(batches.recv().await), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn callers_hear_an_answer_that_came_while_this_process_stood_still() {
    let read = Arc::new(tokio::sync::Notify::new());
    let reads = Arc::clone(&read);
    let upstream = tower::service_fn(move |batch: Batch<Ask>| {
        let reads = Arc::clone(&reads);
        async move {
            reads.notified().await;
            Ok::<_, Infallible>(vec![7_u32; batch.requests.len()])
        }
    });
    let front = BatchLayer::new(Arc::new(Rules {
        timeout: Some(Duration::from_secs(10)),
        ..Rules::default()
    }))
    .layer(upstream);
    let waits = tokio::spawn(front.submit(ask(0)));
    settle().await;
    tokio::time::advance(Duration::from_secs(11)).await;
    // The timers have fired. The task that reads the reply runs only after them.
    tokio::task::yield_now().await;
    read.notify_one();
    assert_eq!(waits.await.expect("no panic"), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_was_sent_again_says_nothing_of_how_long_one_takes() {
    let upstream = tower::service_fn(|batch: Batch<Ask>| async move {
        let sendings = 1 + batch.requests[0].number;
        for _ in 0..sendings {
            let now = tokio::time::Instant::now().into_std();
            batch.handed_over.on(now);
            sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let front = BatchLayer::new(Arc::new(Rules::default())).layer(upstream);
    for sendings in [1, 6] {
        for _ in 0..20 {
            let answer = front.submit(ask(sendings - 1)).await;
            answer.expect("it succeeds");
        }
    }
    // Put a batch in flight, since an idle upstream is sent even a call that would be late.
    let beside = front.submit(ask(0));
    settle().await;
    let answer = front.submit(within(0, Duration::from_millis(30))).await;
    answer.expect("there is time for one sending");
    beside.await.expect("it succeeds");
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_an_upstream_that_was_gone_says_nothing_of_how_long_a_batch_takes() {
    let upstream = tower::service_fn(|batch: Batch<Ask>| async move {
        // The request's number is the time for which the upstream is unreachable, in milliseconds.
        sleep(Duration::from_millis(batch.requests[0].number.into())).await;
        batch.handed_over.on(tokio::time::Instant::now().into_std());
        sleep(Duration::from_millis(10)).await;
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let front = BatchLayer::new(Arc::new(Rules::default())).layer(upstream);
    for _ in 0..20 {
        front.submit(ask(1_000)).await.expect("it succeeds");
    }
    // Put a batch in flight, since an idle upstream is sent even a call that would be late.
    let beside = front.submit(ask(0));
    settle().await;
    let answer = front.submit(within(0, Duration::from_millis(30))).await;
    answer.expect("it is back, and there is time");
    beside.await.expect("it succeeds");
}

#[tokio::test(start_paused = true)]
async fn a_burst_after_quiet_traffic_is_taken_where_permits_are_free() {
    let upstream = tower::service_fn(|batch: Batch<Ask>| async move {
        sleep(Duration::from_millis(50)).await;
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let twenty = LimitLayer::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 20,
        max: 20,
    });
    for at_once in [1_000, 50] {
        let front = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(Rules {
                window: TEN,
                ..Rules::default()
            })))
            .layer(twenty.clone())
            .service(upstream);
        for n in 0..20 {
            front.submit(ask(n)).await.expect("it is alone");
        }
        // 100 batches of 50 ms each, 20 at a time, take 250 ms.
        let mut calls = Vec::new();
        for n in 0..1_000 {
            calls.push(front.submit(ask(n)));
            if n % at_once == at_once - 1 {
                settle().await; // lets the worker take the calls so far
            }
        }
        for answer in join_all(calls).await {
            answer.expect("it waits for less than a second");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn that_callers_had_to_wait_for_permits_refuses_nobody_once_permits_are_free() {
    let upstream = tower::service_fn(|batch: Batch<Ask>| async move {
        sleep(Duration::from_millis(50)).await;
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let twenty = LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 20,
        max: 20,
    };
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules {
            window: TEN,
            ..Rules::default()
        })))
        .layer(LimitLayer::new(twenty))
        .service(upstream);
    for n in 0..20 {
        front.submit(ask(n)).await.expect("it is alone");
    }
    // These calls make 30 batches, so the last ten wait for permits.
    for answer in join_all((0..300).map(|n| front.submit(ask(n)))).await {
        answer.expect("it has time");
    }
    // These calls make 20 batches, so each finds a free permit.
    let hasty = (0..200).map(|n| front.submit(within(n, Duration::from_millis(80))));
    for answer in join_all(hasty).await {
        answer.expect("it takes 50 ms");
    }
}

#[tokio::test(start_paused = true)]
async fn where_nobody_can_wait_for_a_whole_batch_those_who_came_last_are_served_in_time() {
    let (front, _batches, _) = front(Rules {
        window: TEN,
        ..Rules::default()
    });
    // A batch holds ten calls and takes 10 ms. Three calls arrive per millisecond, each with a
    // timeout of 16 ms.
    let mut calls = Vec::new();
    for _ in 0..1_000 {
        let deadline = Some(crate::clock::now() + Duration::from_millis(16));
        calls.extend((0..3).map(|n| call(&front, Ask { deadline, ..ask(n) })));
        settle().await;
    }
    let answers = join_all(calls).await.into_iter();
    let served = answers.filter(|answer| matches!(answer, Ok(Ok(_)))).count();
    assert!(
        served > 900,
        "{served} of the thousand that there is room for"
    );
}
