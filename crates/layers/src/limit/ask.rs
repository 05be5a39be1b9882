//! A side channel through which the batching worker describes the permit that it needs, and the
//! limiter reports which one it granted.
//!
//! A batch is sealed only once it has its permit, and tower's `poll_ready` takes no request. So the
//! worker sets a task-local value for the duration of `poll_ready`. The value reaches the limiter
//! through any layers that stay on the same task. Behind a layer that switches tasks, the limiter
//! sees a request for the default partition.

use std::{cell::Cell, sync::Arc};

use super::{classes::PartitionId, permit::SharedLimiter, state::Want};

/// A request for one permit.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    /// A permit for any one of these batches, at this priority. The request is queued ahead of
    /// those with a lower priority.
    Any(Arc<[Want]>, u8),
    /// A permit for a batch of this partition, such as a retry. The request has no priority, and
    /// joins the back of the queue.
    One(PartitionId),
}

/// The limiter that was polled and, if it granted a permit, the index of the granted `Want`.
pub(crate) type Answer = (Arc<SharedLimiter>, Option<usize>);

tokio::task_local! {
    static NOTE: (Ask, Cell<Option<Answer>>);
}

/// Runs `poll_ready` with `ask` visible to the limiter. Returns the result, and the limiter's
/// answer if the poll reached a limiter.
pub(crate) fn asking<T>(ask: Ask, poll_ready: impl FnOnce() -> T) -> (T, Option<Answer>) {
    NOTE.sync_scope((ask, Cell::new(None)), || {
        let ready = poll_ready();
        (ready, NOTE.with(|(_, answer)| answer.take()))
    })
}

/// Returns the current task's request for a permit, or one for the default partition if none is
/// set.
pub(super) fn current() -> Ask {
    (NOTE.try_with(|(ask, _)| ask.clone())).unwrap_or(Ask::One(PartitionId::default()))
}

/// Leaves the limiter's answer for `asking` to return. Does nothing outside `asking`.
pub(super) fn answer(limiter: &Arc<SharedLimiter>, granted: Option<usize>) {
    _ = NOTE.try_with(|(_, answer)| answer.set(Some((Arc::clone(limiter), granted))));
}
