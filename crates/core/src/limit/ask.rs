//! What the worker and the limit tell each other when a permit is asked for.
//!
//! A batch is sealed only once it has its permit, and tower's `poll_ready` has no request. So the
//! worker leaves a note with its task while it asks. That reaches the limit through any layers in
//! between which do not hand over to another task; behind one that does, the defaults apply.

use std::cell::Cell;

/// The batch for which a permit is asked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ask {
    /// It gains nothing by waiting ([`Rule::limit_if_full`](super::Rule::limit_if_full)).
    pub(crate) is_full: bool,
    /// The calls that wait cannot share batches
    /// ([`Rule::limit_if_unmerged`](super::Rule::limit_if_unmerged)).
    pub(crate) is_unmerged: bool,
    /// It passes those in the line whose priority is lower. `None`, as for a retry, passes nobody
    /// and is passed by nobody.
    pub(crate) priority: Option<u8>,
}

tokio::task_local! {
    static NOTE: (Ask, Cell<bool>);
}

/// Runs `poll_ready`, which asks for a permit. Also returns whether there was none because of a
/// limit that [is rising](super::Rule::is_rising).
pub(crate) fn asking<T>(ask: Ask, poll_ready: impl FnOnce() -> T) -> (T, bool) {
    NOTE.sync_scope((ask, Cell::new(false)), || {
        let ready = poll_ready();
        (ready, NOTE.with(|(_, is_rising)| is_rising.get()))
    })
}

/// What the permit is being asked for.
pub(super) fn current() -> Ask {
    NOTE.try_with(|(ask, _)| *ask).unwrap_or_default()
}

/// Tells the one who asks whether the limit is rising.
pub(super) fn answer(is_rising: bool) {
    _ = NOTE.try_with(|(_, answer)| answer.set(is_rising));
}
