//! What the worker and the limit tell each other when a permit is asked for.
//!
//! A batch is sealed only once it has its permit, and tower's `poll_ready` has no request. So the
//! worker leaves a note with its task while it asks. That reaches the limit through any layers in
//! between which do not hand over to another task; behind one that does, the defaults apply.

use std::{cell::Cell, sync::Arc};

use super::{
    kinds::{CLASSES, Kind},
    permit::SharedLimiter,
};

/// The batch for which a permit is asked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Want {
    /// It gains nothing by waiting ([`Rule::limit_if_full`](super::Rule::limit_if_full)).
    pub(crate) is_full: bool,
    /// The calls that wait cannot share batches
    /// ([`Rule::limit_if_unmerged`](super::Rule::limit_if_unmerged)).
    pub(crate) is_unmerged: bool,
}

/// A request for one permit.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ask {
    /// For the batch of any one of these classes. It passes those in the line whose priority is
    /// lower.
    Any([Option<Want>; CLASSES], u8),
    /// For a batch of this kind, such as a retry. It passes nobody and is passed by nobody.
    Kind(Kind),
}

/// The limiter that was asked, and the class of the permit if it granted one.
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
    (NOTE.try_with(|(ask, _)| *ask)).unwrap_or(Ask::Kind(Kind::default()))
}

pub(super) fn answer(limiter: &Arc<SharedLimiter>, granted: Option<usize>) {
    _ = NOTE.try_with(|(_, answer)| answer.set(Some((Arc::clone(limiter), granted))));
}
