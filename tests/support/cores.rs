//! Shares the machine's cores among tests that keep them busy.
//!
//! More tests run at once than there are cores, since most of them wait. Clusters under load do
//! not: side by side they starve each other until heartbeats and deadlines are missed.

use std::{num::NonZero, sync::LazyLock, thread};

use tokio::sync::{Semaphore, SemaphorePermit};

/// Cores that a test holds until it drops this. A test asks once, or it could wait for itself.
pub(crate) type Cores = SemaphorePermit<'static>;

static COUNT: LazyLock<usize> =
    LazyLock::new(|| thread::available_parallelism().map_or(1, NonZero::get));
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*COUNT));

/// For a test that loads a store.
pub(crate) async fn for_load() -> Cores {
    take(1).await
}

/// For one that also needs the store to keep up with its load.
pub(crate) async fn for_deadlines() -> Cores {
    take(2).await
}

async fn take(cores: usize) -> Cores {
    let taken = FREE.acquire_many(cores.min(*COUNT) as u32).await;
    taken.expect("never closed")
}
