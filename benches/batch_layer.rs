//! What an entry costs in [`BatchLayer`]: its way into the queue and into a batch, and its
//! answer's way back. Beside it stand the least that could do this (a channel and a oneshot)
//! and the crates that do something similar.
//!
//! Everything runs on one thread, so that the time measured is work and not scheduling, and
//! the upstream answers at once. All calls (`queued` of them) are made before the first
//! answer is awaited. That is repeated with the same service, since a layer lives for as long as
//! its program.
//!
//! It needs only the library core: `cargo bench --no-default-features --bench batch_layer`.
//! With `-- --arm BatchLayer` one arm runs alone, for a profiler.

// A benchmark's output is its result, and it measures wall-clock time.
#![allow(clippy::print_stdout, clippy::disallowed_methods)]

use std::{
    convert::Infallible,
    env,
    future::{Ready, ready},
    hint::black_box,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use ferry::{
    batch::{Batch, BatchLayer, Coalesce, QueueSettings, Weight, WindowSettings},
    limit::{LimitLayer, LimitSettings},
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{mpsc, oneshot},
};
use tower::{Layer, Service, ServiceBuilder, ServiceExt, buffer::Buffer, service_fn};
use tower_batch_control::{BatchControl, RequestWeight};

/// Entries in a batch, in every arm that makes batches.
const BATCH: u32 = 500;
/// Calls that are made before the first answer is awaited.
const QUEUED: [usize; 3] = [1_000, 10_000, 100_000];
/// The least number of calls in one measurement.
const CALLS: usize = 200_000;
/// The goals for `BatchLayer`: at most this many times the cost of the bare pair, and at most
/// this spread.
const OVER_BARE: f64 = 1.3;
const FLAT: f64 = 0.15;

/// A call's request.
#[derive(Clone, Copy, Debug)]
struct Number(u64);

impl RequestWeight for Number {}

/// One way from a caller to an upstream and back: its name, and a function that makes a number
/// of calls, a number of times over, and returns how long they took.
type Arm = (&'static str, fn(&Runtime, usize, usize) -> Duration);

const ARMS: [Arm; 6] = [
    ("mpsc + oneshot", |on, queued, times| {
        bare(on, queued, times, || ())
    }),
    ("BatchLayer", batch_layer),
    ("BatchLayer + LimitLayer", batch_and_limit),
    ("tower::buffer", buffer),
    ("tower-batch-control", batch_control),
    // The least that knows for how long each entry has waited.
    ("mpsc + oneshot + clock", |on, queued, times| {
        bare(on, queued, times, Instant::now)
    }),
];

fn main() {
    let rounds = rounds();
    let alone = argument("--arm");
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime of one thread");
    // Nanoseconds an entry, by arm and by number of calls queued.
    let mut seen = vec![vec![Vec::new(); QUEUED.len()]; ARMS.len()];
    for round in 0..rounds {
        for (place, queued) in QUEUED.into_iter().enumerate() {
            for turn in 0..ARMS.len() {
                // The first arm finds the caches colder, so the order rotates.
                let arm = (turn + round) % ARMS.len();
                if alone.as_ref().is_some_and(|name| name != ARMS[arm].0) {
                    continue;
                }
                let times = CALLS.div_ceil(queued);
                let spent = (ARMS[arm].1)(&runtime, queued, times);
                let entry = spent.as_secs_f64() * 1e9 / (times * queued) as f64;
                seen[arm][place].push(entry);
            }
        }
    }
    if alone.is_some() {
        for (entry, queued) in seen.into_iter().flat_map(|arm| arm.into_iter().zip(QUEUED)) {
            entry
                .iter()
                .for_each(|ns| println!("{queued:>8} queued: {ns:.0} ns an entry"));
        }
        return;
    }
    report(&seen.into_iter().map(medians).collect::<Vec<_>>(), rounds);
}

/// The value of `--rounds`, or 9. Flags that cargo adds are ignored.
fn rounds() -> usize {
    let rounds = argument("--rounds").map_or(9, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("--rounds {text}: must be a number, such as 9"))
    });
    rounds.max(1)
}

/// The argument that follows `name` on the command line.
fn argument(name: &str) -> Option<String> {
    env::args().skip_while(|argument| argument != name).nth(1)
}

fn medians(by_queued: Vec<Vec<f64>>) -> Vec<f64> {
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    by_queued.into_iter().map(median).collect()
}

fn report(medians: &[Vec<f64>], rounds: usize) {
    println!("ns an entry, by calls queued at once; medians of {rounds} rounds");
    print!("{:<26}", "");
    QUEUED.iter().for_each(|queued| print!("{queued:>10}"));
    println!("{:>12}{:>8}", "× bare pair", "spread");
    for ((name, _), entry) in ARMS.iter().zip(medians) {
        print!("{name:<26}");
        entry.iter().for_each(|ns| print!("{ns:>10.0}"));
        println!(
            "{:>12.2}{:>7.0}%",
            worst(entry, medians),
            spread(entry) * 100.0
        );
    }
    let (over, flat) = (worst(&medians[1], medians), spread(&medians[1]));
    println!(
        "BatchLayer: at most {over:.2} times the bare pair (goal {OVER_BARE}): {}; \
         spread ±{:.0} % (goal ±{:.0} %): {}",
        verdict(over <= OVER_BARE),
        flat * 100.0,
        FLAT * 100.0,
        verdict(flat <= FLAT)
    );
}

/// The largest ratio to the bare pair's cost, over all queue lengths.
fn worst(entry: &[f64], medians: &[Vec<f64>]) -> f64 {
    let ratios = entry.iter().zip(&medians[0]).map(|(ns, bare)| ns / bare);
    ratios.fold(0.0, f64::max)
}

/// How far the figures lie from the middle of their range, as a part of it.
fn spread(entry: &[f64]) -> f64 {
    let (least, most) = entry.iter().fold((f64::MAX, 0.0_f64), |(least, most), ns| {
        (least.min(*ns), most.max(*ns))
    });
    (most - least) / (most + least)
}

const fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "MISSED" }
}

/// Makes `queued` calls, then awaits their answers, `times` times over. Returns how long it took.
///
/// One more time comes first and does not count. In it the heap grows, or does not if the arm
/// before has left it large.
async fn call_all<S>(mut service: S, queued: usize, times: usize) -> Duration
where
    S: Service<Number>,
    S::Error: std::fmt::Debug,
{
    let mut spent = Duration::ZERO;
    for time in 0..=times {
        let mut answers = Vec::with_capacity(queued);
        let start = Instant::now();
        for number in 0..queued as u64 {
            let service = service.ready().await.expect("it is never broken");
            answers.push(service.call(black_box(Number(number))));
        }
        for answer in answers {
            // The answer's type depends on the arm; all that counts is that there is one.
            drop(black_box(answer.await.expect("every call is answered")));
        }
        if time > 0 {
            spent += start.elapsed();
        }
    }
    spent
}

/// Each call takes a `stamp` along.
fn bare<T: Send + 'static>(
    runtime: &Runtime,
    queued: usize,
    times: usize,
    stamp: impl Fn() -> T,
) -> Duration {
    runtime.block_on(async {
        let (calls, mut arrived) =
            mpsc::unbounded_channel::<(Number, oneshot::Sender<Number>, T)>();
        tokio::spawn(async move {
            let mut batch = Vec::with_capacity(BATCH as usize);
            while arrived.recv_many(&mut batch, BATCH as usize).await > 0 {
                for (number, reply, _) in batch.drain(..) {
                    let _ = reply.send(number);
                }
            }
        });
        let call = service_fn(move |number| {
            let (reply, answer) = oneshot::channel();
            let sent = calls.send((number, reply, stamp()));
            sent.expect("the task ends with its channel");
            answer
        });
        call_all(call, queued, times).await
    })
}

/// Lets all numbers share a batch, and lets them wait for as long as it takes.
struct Together;

impl Coalesce<Number> for Together {
    type Partition = ();

    fn partition(&self, _: &Number) {}

    fn weight(&self, _: &Number) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: size_of::<Number>(),
        }
    }

    fn window(&self, (): &()) -> WindowSettings {
        WindowSettings {
            max_entries: BATCH.try_into().expect("a batch holds something"),
            ..WindowSettings::default()
        }
    }

    fn queue(&self, (): &()) -> QueueSettings {
        QueueSettings {
            max_wait: Duration::from_secs(3_600),
            ..QueueSettings::default()
        }
    }
}

fn numbers(batch: Batch<Number>) -> Ready<Result<Vec<Number>, Infallible>> {
    ready(Ok(batch.requests.to_vec()))
}

fn batch_layer(runtime: &Runtime, queued: usize, times: usize) -> Duration {
    runtime.block_on(async {
        let layer = BatchLayer::new(Arc::new(Together));
        call_all(layer.layer(service_fn(numbers)), queued, times).await
    })
}

fn batch_and_limit(runtime: &Runtime, queued: usize, times: usize) -> Duration {
    runtime.block_on(async {
        let service = ServiceBuilder::new()
            .layer(BatchLayer::new(Arc::new(Together)))
            .layer(LimitLayer::new(LimitSettings::default()))
            .service(service_fn(numbers));
        call_all(service, queued, times).await
    })
}

fn buffer(runtime: &Runtime, queued: usize, times: usize) -> Duration {
    runtime.block_on(async {
        let single = service_fn(|number: Number| ready(Ok::<_, Infallible>(number)));
        call_all(Buffer::new(single, queued), queued, times).await
    })
}

/// Answers each number of a batch as it comes and has nothing to flush: the least service
/// that `tower-batch-control` can be put in front of.
#[derive(Clone)]
struct Flushed;

impl Service<BatchControl<Number>> for Flushed {
    type Response = u64;
    type Error = tower::BoxError;
    type Future = Ready<Result<u64, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: BatchControl<Number>) -> Self::Future {
        ready(Ok(match request {
            BatchControl::Item(number) => number.0,
            BatchControl::Flush => 0,
        }))
    }
}

fn batch_control(runtime: &Runtime, queued: usize, times: usize) -> Duration {
    runtime.block_on(async {
        // At most 64 batches may wait here; with more calls queued, the callers wait too.
        let linger = Duration::from_millis(2);
        let service = tower_batch_control::Batch::new(Flushed, BATCH as usize, 64, linger);
        call_all(service, queued, times).await
    })
}
