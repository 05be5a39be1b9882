//! Tests that slow or hanging batches do not delay other calls, or cause them to be shed.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_slow_method_makes_nobody_too_late_for_a_fast_one() {
    let mut slow = adaptive();
    slow.takes = ms(1_000);
    let mut fast = adaptive();
    fast.window.max_entries = NonZeroU32::new(10).expect("it is not zero");
    let front = front([slow, fast], 2);
    for method in std::iter::repeat_n(AD, 20).chain([BIG]) {
        let known = call(&front, method, None).await.expect("no panic");
        known.0.expect("it is idle");
    }
    let on_its_way = call(&front, BIG, None);
    sleep(ms(1)).await;
    // Queue more than one batch: sealing then drops any call that is likely to be late.
    let calls: Vec<_> = (0..26).map(|_| call(&front, AD, Some(ms(900)))).collect();
    for answer in join_all(calls).await {
        assert_eq!(answer.expect("no panic").0, Ok(1));
    }
    on_its_way.await.expect("no panic").0.expect("it is slow");
}

#[tokio::test(start_paused = true)]
async fn a_first_batch_that_is_slow_has_nobody_refused_behind_it() {
    let mut method = adaptive();
    method.window.max_entries = NonZeroU32::new(10).expect("it is not zero");
    let is_first = Arc::new(AtomicU32::new(1_000));
    let front = front_of([method, adaptive()], 1, move |_| {
        ms(is_first.swap(10, Relaxed).into())
    });
    let first = call(&front, BIG, None);
    sleep(ms(500)).await;
    let crowd: Vec<_> = (0..99)
        .map(|_| call(&front, BIG, Some(ms(2_000))))
        .collect();
    sleep(ms(515)).await;
    let late = call(&front, BIG, Some(ms(2_000)));
    for answer in join_all(crowd.into_iter().chain([first, late])).await {
        assert_eq!(answer.expect("no panic").0, Ok(0));
    }
}

/// Makes 100 calls of `AD` one after another, each with a timeout of 900 ms, and returns how many
/// succeed. They follow `times` batches of `AD` that take two seconds each. Calls of `BIG` keep the
/// upstream backlogged throughout.
async fn served_after(times: u32) -> usize {
    let mut big = adaptive();
    (big.window.max_entries, big.queue.max_wait) = (NonZeroU32::MIN, ms(60_000));
    let mut ad = adaptive();
    ad.queue.max_wait = ms(60_000);
    let slow = Arc::new(AtomicU32::new(times));
    let front = front_of([big, ad], 2, move |method| {
        let less = |left: u32| left.checked_sub(1);
        let is_slow = method == AD && slow.fetch_update(Relaxed, Relaxed, less).is_ok();
        ms(if is_slow { 2_000 } else { 10 })
    });
    let crowd = async {
        let mut waiting: VecDeque<_> = (0..5).map(|_| call(&front, BIG, None)).collect();
        while let Some(first) = waiting.pop_front() {
            first.await.expect("no panic").0.expect("it has time");
            waiting.push_back(call(&front, BIG, None));
        }
    };
    let calls = async {
        for _ in 0..times {
            let slow = call(&front, AD, None).await.expect("no panic");
            slow.0.expect("it has time");
        }
        let mut served = 0;
        for _ in 0..100 {
            let (answer, _) = call(&front, AD, Some(ms(900))).await.expect("no panic");
            served += usize::from(answer.is_ok());
            sleep(ms(20)).await;
        }
        served
    };
    tokio::select! {
        served = calls => served,
        () = crowd => unreachable!("it goes on"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_method_that_was_slow_is_tried_again_although_others_keep_the_upstream_busy() {
    for times in [1, 30] {
        let served = served_after(times).await;
        assert!(served > 90, "{served} after {times}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_batch_makes_nobody_wait_for_the_silence_of_callers_beside_it() {
    let mut slow = adaptive();
    slow.takes = ms(5_000);
    let mut fast = adaptive();
    fast.window.max_entries = NonZeroU32::new(10).expect("it is not zero");
    let front = front([slow, fast], 10);
    let on_its_way = call(&front, BIG, None);
    sleep(ms(2_000)).await;
    let lingers = call(&front, AD, None).await.expect("no panic");
    assert_eq!(lingers, (Ok(1), ms(12)));
    let burst: Vec<_> = (0..30).map(|_| call(&front, AD, None)).collect();
    for answer in join_all(burst).await {
        assert_eq!(answer.expect("no panic"), (Ok(1), ms(10)));
    }
    on_its_way.await.expect("no panic").0.expect("it is slow");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_stops_no_others_while_the_limit_is_one() {
    let takes = |method| if method == BIG { ms(60_000) } else { ms(1) };
    let front = limited([adaptive(); 2], LimitSettings::default(), takes);
    for hang in 0..5 {
        let hangs = call(&front, BIG, None);
        for n in 0..100 {
            let (answer, took) = call(&front, AD, None).await.expect("no panic");
            assert_eq!(answer, Ok(1));
            // The first call waits until the hanging batch counts as late. That takes longest for
            // the first hang, when no latency is known.
            let most = [3, 20, 110][usize::from(n == 0) + usize::from(n + hang == 0)];
            assert!(took < ms(most), "call {n} took {took:?}");
        }
        drop(hangs);
    }
}

#[tokio::test(start_paused = true)]
async fn who_was_shed_behind_a_batch_that_hangs_is_not_told_to_come_back_at_once() {
    let takes = Arc::new(AtomicU32::new(10));
    let takes = move |_| ms(takes.swap(60_000, Relaxed).into());
    let front = front_of([adaptive(); 2], 1, takes);
    let known = call(&front, BIG, None).await.expect("no panic");
    assert_eq!(known, (Ok(0), ms(10)));
    let _hangs = call(&front, BIG, None);
    sleep(ms(1)).await;
    let shed = Err(BatchError::Shed {
        reason: ShedReason::QueueWait,
        retry_after: ms(10),
    });
    let returned = call(&front, BIG, None).await.expect("no panic");
    assert_eq!(returned, (shed, ms(1_000)), "when a batch usually ends");
}

/// Makes 100 light calls, each with a timeout of 50 ms, and returns how many succeed. They begin
/// after `heavy` callers have made slow calls of the same method for two seconds, in another
/// partition. Those callers continue throughout.
async fn light_calls_served_beside(heavy: u32, max_entries: u32) -> usize {
    let mut method = adaptive();
    method.window.max_entries = NonZeroU32::new(max_entries).expect("it is not zero");
    let takes = |partition| ms(if partition == BIG { 100 } else { 2 });
    let front = front_of([method, adaptive()], 20, takes);
    let crowd = join_all((0..heavy).map(|n| {
        let front = &front;
        async move {
            sleep(ms(100) * n / heavy).await;
            loop {
                let served = call(front, BIG, None).await.expect("no panic");
                served.0.expect("it has time");
            }
        }
    }));
    let light = async {
        sleep(ms(2_000)).await;
        let mut served = 0;
        for _ in 0..100 {
            let answer = call(&front, BIG_TOO, Some(ms(50))).await.expect("no panic");
            served += usize::from(answer.0.is_ok());
            sleep(ms(10)).await;
        }
        served
    };
    tokio::select! {
        served = light => served,
        _ = crowd => unreachable!("it goes on"),
    }
}

#[tokio::test(start_paused = true)]
async fn heavy_calls_of_one_caller_lock_nobody_out_whose_own_are_light() {
    // The first case leaves permits free, and the second has more batches than permits.
    for (heavy, max_entries) in [(2, 500), (23, 1)] {
        let served = light_calls_served_beside(heavy, max_entries).await;
        assert_eq!(served, 100, "beside {heavy}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_hangs_does_not_keep_a_wrong_guess_from_being_corrected() {
    let batches = Arc::new(AtomicU32::new(0));
    // Twenty batches are slow, the next one hangs, and all later ones are quick.
    let takes = move |_| match batches.fetch_add(1, Relaxed) {
        0..20 => ms(100),
        20 => ms(60_000),
        _ => ms(2),
    };
    let front = front_of([adaptive(), adaptive()], 20, takes);
    for _ in 0..20 {
        let slow = call(&front, BIG, None).await.expect("no panic");
        slow.0.expect("it has time");
    }
    let _hangs = call(&front, BIG, None);
    let mut served = 0;
    for _ in 0..100 {
        sleep(ms(10)).await;
        let answer = call(&front, BIG, Some(ms(50))).await.expect("no panic");
        served += usize::from(answer.0.is_ok());
    }
    assert!(served > 80, "{served}");
}
