//! Tells the limit whether a permit is asked for a batch that is full.
//!
//! A window that waits for its permit goes on filling, and that is why the limit is kept low under
//! a light load (`app_limited.rs`). A full batch gains nothing by waiting, so it may have a higher
//! one ([`Rule::limit_if_full`](super::Rule::limit_if_full)).
//!
//! But a batch is sealed only once it has its permit, and tower's `poll_ready` has no request. So
//! the worker leaves the answer with its task while it asks. That reaches the limit through any
//! layers in between which do not hand over to another task; behind one that does, no batch counts
//! as full.

tokio::task_local! {
    static IS_FULL: bool;
}

/// Runs `poll_ready`, which asks for a permit for a batch that `is_full`, or is not.
pub(crate) fn asking<T>(is_full: bool, poll_ready: impl FnOnce() -> T) -> T {
    IS_FULL.sync_scope(is_full, poll_ready)
}

/// Whether the batch for which a permit is being asked is full.
pub(super) fn is_full() -> bool {
    IS_FULL.try_get().unwrap_or(false)
}
