//! Tests a *busy key*: one that many queued calls write. Each batch takes only one of those calls,
//! and calls for other keys or from other callers must not wait behind the rest.

use super::*;

struct Keys;

/// A caller's identity, and the key that it writes.
type Write = (u8, [u64; 1]);

impl Scheduling<Write> for Keys {
    type Partition = u8;

    fn partition(&self, (identity, _): &Write) -> u8 {
        *identity
    }

    fn weight(&self, _: &Write) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: 10,
        }
    }

    fn window(&self, _: &u8) -> WindowSettings {
        TEN
    }

    fn queue(&self, _: &u8) -> QueueSettings {
        QueueSettings {
            max_wait: Duration::from_secs(3_600),
            ..QueueSettings::default()
        }
    }

    fn keys<'a>(&self, (_, key): &'a Write) -> &'a [u64] {
        key
    }
}

type Front = Batcher<Write, Keys, u32, Infallible>;

/// Builds a stack whose upstream serves one batch at a time, in 10 ms each.
fn front() -> Front {
    let upstream = tower::service_fn(|batch: Batch<Write>| async move {
        sleep(Duration::from_millis(10)).await;
        Ok::<_, Infallible>(vec![0_u32; batch.requests.len()])
    });
    let one = LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 1,
    };
    ServiceBuilder::new()
        .layer(BatchLayer::new(Arc::new(Keys)))
        .layer(LimitLayer::new(one))
        .service(upstream)
}

#[tokio::test(start_paused = true)]
async fn few_who_write_one_key_do_not_wait_behind_a_long_line_of_another_caller_each_time() {
    let front = front();
    let few = (0..5).map(|_| front.submit((0, [7])));
    let few = join_all(few.collect::<Vec<_>>());
    let line = (0..1_000).map(|n| front.submit((1, [n])));
    let line = tokio::spawn(join_all(line.collect::<Vec<_>>()));
    let asked = tokio::time::Instant::now();
    for answer in few.await {
        answer.expect("it succeeds");
    }
    // The five calls get every second batch, while the other caller's 1,000 entries need 100
    // batches.
    let waited = asked.elapsed();
    assert!(waited <= Duration::from_millis(110), "{waited:?}");
    assert!(!line.is_finished());
}

#[tokio::test(start_paused = true)]
async fn callers_who_have_a_busy_key_each_take_turns() {
    for others in [0, 1_000] {
        let front = front();
        let many = (0..500).map(|_| front.submit((0, [7])));
        let many = tokio::spawn(join_all(many.collect::<Vec<_>>()));
        settle().await;
        let asked = tokio::time::Instant::now();
        let few = (0..5).map(|_| front.submit((1, [7])));
        let few = join_all(few.collect::<Vec<_>>());
        let line = (0..others).map(|n| front.submit((2, [n])));
        let line = tokio::spawn(join_all(line.collect::<Vec<_>>()));
        for answer in few.await {
            answer.expect("it succeeds");
        }
        // The five calls get every second batch, or every fourth if a third caller waits too.
        let most = Duration::from_millis(if others == 0 { 120 } else { 220 });
        let waited = asked.elapsed();
        assert!(waited <= most, "{waited:?} beside {others}");
        many.abort();
        line.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn who_writes_another_key_or_is_another_caller_does_not_wait_for_those_of_a_busy_key() {
    let front = front();
    let busy = (0..500).map(|_| front.submit((0, [7])));
    let busy = tokio::spawn(join_all(busy.collect::<Vec<_>>()));
    settle().await;
    for (identity, key) in [(0, 8), (1, 8), (0, 9), (1, 7)] {
        let asked = tokio::time::Instant::now();
        let answer = front.submit((identity, [key])).await;
        answer.expect("it succeeds");
        // The call waits for the batch in flight, for one batch of the other window, and for its
        // own.
        let waited = asked.elapsed();
        assert!(waited <= Duration::from_millis(30), "{key}: {waited:?}");
    }
    for answer in busy.await.expect("no panic") {
        answer.expect("each has its turn");
    }
}

#[tokio::test(start_paused = true)]
async fn another_caller_does_not_wait_for_those_of_a_busy_key_whose_batches_others_fill() {
    let front = front();
    let busy = (0..500).map(|_| front.submit((0, [7])));
    tokio::spawn(join_all(busy.collect::<Vec<_>>()));
    for key in 100..130 {
        let front = front.clone();
        tokio::spawn(async move { while front.submit((0, [key])).await.is_ok() {} });
    }
    sleep(Duration::from_millis(100)).await;
    let asked = tokio::time::Instant::now();
    let answer = front.submit((1, [7])).await;
    answer.expect("it succeeds");
    // The call waits at most for the 30 other keys, which fill three batches. It does not wait for
    // the 500 writes of key 7.
    let waited = asked.elapsed();
    assert!(waited <= Duration::from_millis(100), "{waited:?}");
}
