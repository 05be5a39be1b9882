//! Tests the samples that the limit's rule receives for each batch.

use super::*;
use crate::{
    internal::LimitLayerExt as _,
    limit::{Rule, Sample},
};

/// A rule with a constant limit, which records every sample.
#[derive(Debug)]
struct Listening(f64, Arc<Mutex<Vec<Sample>>>);

impl Rule for Listening {
    fn learn(&mut self, sample: &Sample) {
        let mut heard = self.1.lock().expect("no test panics under it");
        heard.push(*sample);
    }

    fn limit(&self) -> f64 {
        self.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_sealing_that_leaves_nothing_teaches_the_limit_nothing() {
    let heard = Arc::<Mutex<Vec<_>>>::default();
    let rule = Box::new(Listening(1.0, Arc::clone(&heard)));
    let one = LimitSettings {
        max: 1,
        ..LimitSettings::default()
    };
    let (seen, _batches) = mpsc::unbounded_channel();
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules::default())))
        .layer(LimitLayer::with_rule(one, rule, OkOrFailed))
        .service(Upstream(seen));
    let first = call(&front, ask(0));
    settle().await;
    let leaves = call(&front, ask(1));
    settle().await;
    leaves.abort();
    assert_eq!(first.await.expect("no panic"), Ok(0));
    settle().await;
    assert_eq!(call(&front, ask(2)).await.expect("no panic"), Ok(2));
    assert_eq!(heard.lock().expect("no test panics under it").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_limit_hears_how_large_a_batch_is_whether_it_waited_and_what_waits_behind_it() {
    let heard = Arc::<Mutex<Vec<_>>>::default();
    let rule = Box::new(Listening(1.0, Arc::clone(&heard)));
    let one = LimitLayer::with_rule(LimitSettings::default(), rule, OkOrFailed);
    let (seen, _batches) = mpsc::unbounded_channel();
    let rules = Rules {
        window: TEN,
        ..Rules::default()
    };
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(rules)))
        .layer(one)
        .service(Upstream(seen));
    let first = call(&front, ask(0));
    settle().await;
    join_all((1..26).map(|n| call(&front, ask(n)))).await;
    assert_eq!(first.await.expect("no panic"), Ok(0));
    let heard = heard.lock().expect("no test panics under it");
    let heard = heard.iter().map(|of| (of.entries, of.waited(), of.backlog));
    let expected = [(1, false, 0), (10, true, 15), (10, true, 5), (5, true, 0)];
    assert_eq!(heard.collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn the_limit_hears_whether_an_answer_came_too_late_for_most_of_its_callers() {
    let heard = Arc::<Mutex<Vec<_>>>::default();
    let rule = Box::new(Listening(1.0, Arc::clone(&heard)));
    let one = LimitLayer::with_rule(LimitSettings::default(), rule, OkOrFailed);
    let (seen, _batches) = mpsc::unbounded_channel();
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Rules::default())))
        .layer(one)
        .service(Upstream(seen));
    for waits in [[5, 50, 50], [5, 5, 50]] {
        join_all(waits.map(|ms| {
            let deadline = Some(crate::clock::now() + Duration::from_millis(ms));
            front.submit(Ask { deadline, ..ask(0) })
        }))
        .await;
    }
    let heard = heard.lock().expect("no test panics under it");
    assert_eq!(
        Vec::from_iter(heard.iter().map(|sample: &Sample| {
            sample
                .patience
                .is_some_and(|patience| sample.now >= patience.until)
        })),
        [false, true]
    );
}

#[tokio::test(start_paused = true)]
async fn the_limit_hears_that_callers_are_turned_away() {
    let heard = Arc::<Mutex<Vec<_>>>::default();
    let rule = Box::new(Listening(2.0, Arc::clone(&heard)));
    let (seen, _batches) = mpsc::unbounded_channel();
    let queue = QueueSettings {
        max_bytes: 20,
        ..QueueSettings::default()
    };
    let rules = Rules {
        queue,
        ..Rules::default()
    };
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(rules)))
        .layer(LimitLayer::with_rule(
            LimitSettings::default(),
            rule,
            OkOrFailed,
        ))
        .service(Upstream(seen));
    for n in 0..3 {
        call(&front, ask(n))
            .await
            .expect("no panic")
            .expect("it succeeds");
    }
    let ms = Duration::from_millis;
    let mut served = Vec::new();
    for n in 3..7 {
        // Two calls get permits. The other two fill the queue's 20 bytes, so none is shed yet.
        served.push(call(&front, ask(n)));
        sleep(ms(if n < 5 { 3 } else { 0 })).await;
    }
    // Sleep until the two queued calls have ended their linger. No permit is free by then.
    sleep(ms(3)).await;
    let refused = call(&front, ask(7)).await.expect("no panic");
    assert!(
        matches!(refused, Err(BatchError::Shed { .. })),
        "{refused:?}"
    );
    for served in served {
        served.await.expect("no panic").expect("it succeeds");
    }
    for n in 8..11 {
        call(&front, ask(n))
            .await
            .expect("no panic")
            .expect("it succeeds");
    }
    let heard = heard.lock().expect("no test panics under it");
    let heard = heard.iter().skip(3).map(|of| (of.entries, of.waited()));
    let answered = [(1, false), (1, false), (2, true)];
    let later = [(1, true), (1, false), (1, false)];
    assert_eq!(heard.collect::<Vec<_>>(), [answered, later].concat());
}

/// A rule whose limit is one for partial batches, and two for full batches.
#[derive(Debug)]
struct OneMoreIfFull;

impl Rule for OneMoreIfFull {
    fn learn(&mut self, _: &Sample) {}

    fn limit(&self) -> f64 {
        1.0
    }

    fn limit_if_full(&self) -> f64 {
        2.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_window_that_fills_while_it_waits_for_a_permit_leaves_under_the_limit_for_full_ones() {
    let rule = Box::new(OneMoreIfFull);
    let limit = LimitLayer::with_rule(LimitSettings::default(), rule, OkOrFailed);
    let (seen, mut batches) = mpsc::unbounded_channel();
    let rules = Rules {
        window: TEN,
        ..Rules::default()
    };
    let front = ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(rules)))
        .layer(limit)
        .service(Upstream(seen));
    let mut sizes = || Vec::from_iter(std::iter::from_fn(|| Some(batches.try_recv().ok()?.len())));
    let mut calls = vec![call(&front, ask(0))];
    sleep(Duration::from_millis(1)).await;
    calls.extend((1..10).map(|n| call(&front, ask(n))));
    // The linger of these nine calls ends while the first batch is still in flight.
    sleep(Duration::from_millis(4)).await;
    assert_eq!(sizes(), [1]);
    calls.push(call(&front, ask(10)));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(sizes(), [10]);
    calls.push(call(&front, ask(11)));
    // The first batch is answered, but the full one still uses up the limit for partial batches.
    sleep(Duration::from_millis(7)).await;
    assert_eq!(sizes(), [0; 0]);
    join_all(calls).await;
    assert_eq!(sizes(), [1]);
}
