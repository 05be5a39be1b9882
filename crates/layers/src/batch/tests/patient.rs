//! Tests `Wait::WhileCallerWaits`, under which calls stay queued for as long as their callers wait.

use super::*;

/// Returns a function that makes one call with a timeout of 20 s, and yields its latency if it
/// succeeds. The upstream serves 100 calls a second: one batch of ten every 100 ms.
fn caller(is_patient: bool) -> impl Fn() -> JoinHandle<Option<Duration>> + Clone {
    let rules = Rules {
        window: TEN,
        ..Rules::default()
    };
    let worker = Arc::new(tokio::sync::Mutex::new(()));
    let calls = ServiceBuilder::new()
        .layer(
            BatchLayer::new(Arc::new(rules))
                .with_kinds(is_patient.then_some(KindSettings::new(Wait::WhileCallerWaits, false))),
        )
        .layer(LimitLayer::new(LimitSettings::default()))
        .service_fn(move |_: Batch<Ask>| {
            let worker = Arc::clone(&worker);
            async move {
                let _turn = worker.lock().await;
                sleep(Duration::from_millis(100)).await;
                Ok::<_, Infallible>(Replicate(()))
            }
        });
    move || {
        let began = tokio::time::Instant::now();
        let deadline = Some((began + Duration::from_secs(20)).into_std());
        let answer = calls.submit(Ask { deadline, ..ask(0) });
        tokio::spawn(async move { answer.await.ok().map(|()| began.elapsed()) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_bulk_job_and_a_closed_loop_are_served_in_order() {
    let call = caller(true);
    let bulk = join_all((0..1_000).map(|_| call())).await;
    assert!(bulk.into_iter().all(|answer| answer.unwrap().is_some()));
    let callers = (0..400).map(async |_| {
        for _ in 0..10 {
            let latency = call().await.unwrap().unwrap();
            assert!(latency < Duration::from_secs(6), "{latency:?}");
        }
    });
    join_all(callers).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lasting_overload_keeps_the_goodput_and_the_median() {
    for gap_ms in [8, 5, 2] {
        let mut results = Vec::new();
        for is_patient in [false, true] {
            let (call, mut calls) = (caller(is_patient), Vec::new());
            // Calls are served in order until the oldest would be late. At the lowest rate, that
            // takes 100 s.
            for _ in 0..40_000 {
                calls.push(call());
                sleep(Duration::from_millis(gap_ms)).await;
            }
            let answers = join_all(calls).await.into_iter();
            let mut served: Vec<_> = answers.filter_map(Result::unwrap).collect();
            served.sort_unstable();
            results.push((served.len(), served[served.len() / 2]));
        }
        let [shedding, patient] = results[..] else {
            unreachable!()
        };
        let is_quick = patient.1 <= shedding.1.mul_f64(1.2);
        let is_as_good = patient.0 >= shedding.0 && is_quick;
        assert!(is_as_good, "every {gap_ms} ms: {results:?}");
    }
}
