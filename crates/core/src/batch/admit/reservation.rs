//! A place in the queue for a request that is in no window yet.
//!
//! A request may have to wait for something else before it can be submitted, and would then
//! wait outside every bound. With a place it counts toward the queue's bounds in bytes and
//! in time. It does not count as work for the upstream yet, so nobody else is refused for
//! the time that it will take.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::batch::{
    BatchError, Coalesce, Queue, ShedReason, Weight, settings::after, wakeup::Arrival,
    weight::Amount,
};

/// What admission found out about a request.
pub(crate) struct Admitted<K> {
    pub(crate) partition: K,
    pub(crate) kind: usize,
    pub(crate) weight: Weight,
    pub(crate) amount: Amount,
    pub(crate) deadline: Option<Instant>,
    pub(crate) arrival: Arrival,
}

/// A reserved place in the queue: see [`Batcher::reserve`](crate::batch::Batcher::reserve). Drop
/// it, which gives the place up, before you submit its request; otherwise the request
/// counts twice.
pub struct Reservation<Req, C: Coalesce<Req>> {
    rules: Arc<C>,
    queue: Arc<Queue>,
    partition: C::Partition,
    kind: usize,
    entries: u32,
    amount: Amount,
    until: Instant,
}

impl<Req, C: Coalesce<Req>> Reservation<Req, C> {
    pub(crate) fn new(
        rules: &Arc<C>,
        queue: &Arc<Queue>,
        admitted: Admitted<C::Partition>,
    ) -> Self {
        queue.reserve(admitted.kind, admitted.amount);
        let max_wait = if queue.is_patient(admitted.kind) {
            Duration::MAX
        } else {
            admitted.arrival.max_wait
        };
        Self {
            rules: Arc::clone(rules),
            queue: Arc::clone(queue),
            partition: admitted.partition,
            kind: admitted.kind,
            entries: admitted.weight.entries,
            amount: admitted.amount,
            until: after(admitted.arrival.at, max_wait),
        }
    }

    /// When the request will have waited for `max_wait`.
    #[must_use]
    pub const fn until(&self) -> Instant {
        self.until
    }

    /// Ends the wait of a request that has waited that long. Returns the error for its caller.
    #[must_use]
    pub fn shed<E>(self) -> BatchError<E> {
        let reason = ShedReason::QueueWait;
        self.rules.shed(&self.partition, self.entries, reason);
        BatchError::shed(reason, self.queue.drain_time())
    }
}

impl<Req, C: Coalesce<Req>> Drop for Reservation<Req, C> {
    fn drop(&mut self) {
        self.queue.release(self.kind, self.amount);
    }
}

impl<Req, C: Coalesce<Req>> std::fmt::Debug for Reservation<Req, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reservation")
            .field("amount", &self.amount)
            .field("until", &self.until)
            .finish_non_exhaustive()
    }
}
