//! Compares the CPU time per item of ferry's `batch::Builder` and of `tower-batch-control`, each
//! wrapped around a service that echoes its items.
//!
//! Both apply backpressure. The clock is paused, so a linger costs no wall time. The two are
//! measured alternately, so that other load on the machine affects both alike.

#![allow(clippy::print_stdout)]

use std::{convert::Infallible, fmt::Debug, future::ready, time::Duration};

use ferry_layers::batch::Builder;
use futures_util::future::Either;
use rustix::time::{ClockId, clock_gettime};
use tokio::{sync::oneshot, task::JoinSet};
use tower::{Service, ServiceExt as _, service_fn};
use tower_batch_control::{Batch, BatchControl, RequestWeight};

const ROUNDS: usize = 11;
const ITEMS: u32 = 50_000;
const SIZE: u32 = 100;
const LINGER: Duration = Duration::from_millis(1);
const QUEUED_BATCHES: usize = 10;

struct Item(u32);

impl RequestWeight for Item {}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.try_into().expect("CPU time is not negative")
}

/// Returns the CPU time per item that `service` needs for `callers` in a closed loop.
async fn measure<S>(service: S, callers: u32) -> Duration
where
    S: Service<Item, Response = u32, Error: Debug, Future: Send> + Clone + Send + 'static,
{
    let (start, mut tasks) = (cpu_time(), JoinSet::new());
    for _ in 0..callers {
        let mut service = service.clone();
        tasks.spawn(async move {
            for item in 0..ITEMS / callers {
                let answer = service.ready().await.expect("it runs").call(Item(item));
                assert_eq!(answer.await.expect("nothing is shed"), item);
            }
        });
    }
    tasks.join_all().await;
    (cpu_time() - start) / ITEMS
}

async fn ferry(callers: u32) -> Duration {
    let service = Builder::new()
        .size(SIZE)
        .linger(LINGER)
        .backpressure(QUEUED_BATCHES * SIZE as usize)
        .build(async |items: Vec<Item>| Ok::<_, Infallible>(items.iter().map(|it| it.0).collect()));
    measure(service, callers).await
}

/// Measures `tower-batch-control`, whose inner service must collect the items and return each
/// result itself.
async fn peer(callers: u32) -> Duration {
    let mut waiting = Vec::new();
    let echo = service_fn(move |control| match control {
        BatchControl::Item(Item(item)) => {
            let (reply, answer) = oneshot::channel();
            waiting.push((item, reply));
            Either::Left(answer)
        }
        BatchControl::Flush => {
            for (item, reply) in waiting.drain(..) {
                _ = reply.send(item);
            }
            Either::Right(ready(Ok(0)))
        }
    });
    measure(
        Batch::new(echo, SIZE as usize, QUEUED_BATCHES, LINGER),
        callers,
    )
    .await
}

fn summary(mut rounds: Vec<Duration>) -> String {
    rounds.sort();
    let [least, median, most] = [0, ROUNDS / 2, ROUNDS - 1].map(|at| rounds[at].as_nanos());
    format!("{median} ({least} to {most})")
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() {
    println!("| callers | ferry, ns | tower-batch-control, ns |\n|---|---|---|");
    for callers in [1, 100, 1_000] {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            ours.push(ferry(callers).await);
            theirs.push(peer(callers).await);
        }
        println!("| {callers} | {} | {} |", summary(ours), summary(theirs));
    }
}
