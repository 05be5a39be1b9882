//! Reserves a place in the queue for a request that cannot join a window yet. `Batcher::reserve`
//! creates the reservations.
//!
//! A request may have to wait for something else before it is submitted. A reservation applies the
//! queue's `max_bytes` and `max_wait` to that wait, which would otherwise be unbounded. The request
//! is not yet work for the upstream, so it does not lengthen other calls' predicted waits.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::{
    batch::{
        BatchError, Queue, Scheduling, ShedReason, Weight, settings::after, wakeup::Arrival,
        weight::Amount,
    },
    internal::shed_error,
};

/// A request's properties, as computed during admission.
pub(crate) struct Admitted<K> {
    pub(crate) partition: K,
    pub(crate) kind: usize,
    pub(crate) weight: Weight,
    pub(crate) amount: Amount,
    pub(crate) deadline: Option<Instant>,
    pub(crate) arrival: Arrival,
}

/// A reserved place in the queue; see [`Batcher::reserve`](crate::batch::BatcherExt::reserve).
/// Dropping it releases the place. Do that before you submit the request, or the request is counted
/// twice.
pub struct Reservation<Req, C: Scheduling<Req>> {
    rules: Arc<C>,
    queue: Arc<Queue>,
    partition: C::Partition,
    kind: usize,
    entries: u32,
    amount: Amount,
    until: Instant,
}

impl<Req, C: Scheduling<Req>> Reservation<Req, C> {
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

    /// Returns the time at which the request will have waited for `max_wait`. That time is in the
    /// far future if requests of its kind may wait for as long as their callers do.
    #[must_use]
    pub const fn until(&self) -> Instant {
        self.until
    }

    /// Sheds a request that is still waiting at [`until`](Self::until). Returns the error for its
    /// caller.
    #[must_use]
    pub fn shed<E>(self) -> BatchError<E> {
        let reason = ShedReason::QueueWait;
        self.rules.shed(&self.partition, self.entries, reason);
        shed_error(reason, self.queue.drain_time())
    }
}

impl<Req, C: Scheduling<Req>> Drop for Reservation<Req, C> {
    fn drop(&mut self) {
        self.queue.release(self.kind, self.amount);
    }
}

impl<Req, C: Scheduling<Req>> std::fmt::Debug for Reservation<Req, C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reservation")
            .field("amount", &self.amount)
            .field("until", &self.until)
            .finish_non_exhaustive()
    }
}
