//! The trait by which a user says how requests form batches.

use std::{hash::Hash, time::Instant};

use super::{QueueSettings, Weight, WindowSettings};

/// The rules that a user gives to [`BatchLayer`](super::BatchLayer): which requests may share a
/// batch, how large they are, and how long they may wait.
///
/// `partition`, `weight` and `deadline` run only in the caller's own `call`, so a panic in them
/// affects only that caller. `window` and `queue` may also run in the worker task, which serves all
/// callers. A panic there ends the service, and every later call fails with
/// [`BatchError::Closed`](super::BatchError::Closed).
pub trait Coalesce<Req>: Send + Sync + 'static {
    /// The key by which requests are grouped. Only requests of the same partition may share a
    /// batch.
    type Partition: Clone + Eq + Hash + Send + Sync + 'static;

    /// Returns the partition of `request`.
    fn partition(&self, request: &Req) -> Self::Partition;

    /// Returns the entries and bytes that a request adds to a batch.
    ///
    /// By default the bytes are the size of `Req` itself, without the memory that it owns: a
    /// `String` counts as 24 bytes, however long it is. If your requests own memory, include it;
    /// otherwise the bounds in bytes have no real effect.
    fn weight(&self, _request: &Req) -> Weight {
        Weight::of::<Req>()
    }

    /// Returns when the request's caller stops waiting, by tokio's clock. In a test that pauses the
    /// clock, count from `tokio::time::Instant::now().into_std()`. A request that has a deadline
    /// must be submitted within a tokio runtime.
    fn deadline(&self, _request: &Req) -> Option<Instant> {
        None
    }

    /// Returns the settings of a partition's window. They must never change, because queued entries
    /// are counted as fractions of a full window.
    fn window(&self, _partition: &Self::Partition) -> WindowSettings {
        WindowSettings::default()
    }

    /// Returns the bounds of the queue. They apply to all partitions together.
    fn queue(&self, _partition: &Self::Partition) -> QueueSettings {
        QueueSettings::default()
    }
}
