//! What the worker and the limit tell each other when a permit is asked for.
//!
//! A batch is sealed only once it has its permit, and tower's `poll_ready` has no request. So the
//! worker leaves a note with its task while it asks. That reaches the limit through any layers in
//! between which do not hand over to another task; behind one that does, the defaults apply.

use std::{cell::Cell, sync::Arc};

use super::{permit::SharedLimiter, state::Want, tiers::PartitionId};

/// A request for one permit.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    /// For any one of these. It passes those in the line whose priority is
    /// lower.
    Any(Arc<[Want]>, u8),
    /// For a batch of this kind, such as a retry. It passes nobody and is passed by nobody.
    One(PartitionId),
}

/// The limiter that was asked, and the index of the want if it granted one.
pub(crate) type Answer = (Arc<SharedLimiter>, Option<usize>);

tokio::task_local! {
    static NOTE: (Ask, Cell<Option<Answer>>);
}

/// Runs `poll_ready`, which asks for a permit.
pub(crate) fn asking<T>(ask: Ask, poll_ready: impl FnOnce() -> T) -> (T, Option<Answer>) {
    NOTE.sync_scope((ask, Cell::new(None)), || {
        let ready = poll_ready();
        (ready, NOTE.with(|(_, answer)| answer.take()))
    })
}

/// What the permit is being asked for.
pub(super) fn current() -> Ask {
    (NOTE.try_with(|(ask, _)| ask.clone())).unwrap_or(Ask::One(PartitionId::default()))
}

pub(super) fn answer(limiter: &Arc<SharedLimiter>, granted: Option<usize>) {
    _ = NOTE.try_with(|(_, answer)| answer.set(Some((Arc::clone(limiter), granted))));
}
