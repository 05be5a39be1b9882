//! Puts ferry's two `tower` layers in front of a service that takes batches.
//!
//! Run it with `cargo run --example layers --no-default-features`.

#![allow(clippy::print_stdout)]

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use ferry::{
    batch::{Batch, BatchLayer, Coalesce, WithCause},
    limit::{LimitLayer, LimitSettings},
};
use futures_util::future::try_join_all;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

const CALLS: u64 = 2_000;

static BATCHES: AtomicUsize = AtomicUsize::new(0);

/// A batching rule with a single partition, so any two requests may share a batch.
struct Together;

impl Coalesce<u64> for Together {
    type Partition = ();

    fn partition(&self, _: &u64) {}
}

/// Squares each number. A batch takes as long as a single request, as it would with a disk sync.
async fn square_all(batch: Batch<u64>) -> Result<Vec<u64>, Infallible> {
    BATCHES.fetch_add(1, Relaxed);
    tokio::time::sleep(Duration::from_millis(2)).await;
    Ok(batch
        .requests
        .iter()
        .map(|number| number * number)
        .collect())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let square = ServiceBuilder::new()
        .map_err(WithCause)
        .layer(BatchLayer::new(Arc::new(Together)))
        .layer(LimitLayer::new(LimitSettings::default()))
        .service_fn(square_all);
    let answers = try_join_all((0..CALLS).map(|number| square.clone().oneshot(number))).await?;
    assert!(
        answers
            .into_iter()
            .eq((0..CALLS).map(|number| number * number))
    );
    println!("{CALLS} calls took {} batches", BATCHES.load(Relaxed));
    Ok(())
}
