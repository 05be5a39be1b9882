//! Saves memory by letting consecutive calls on a thread share one `Arc` of the data that they have
//! in common. Remembering only the last value is enough, because a client's calls arrive in runs.
//! Call records and `wait_for_ready` use this.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
    thread::LocalKey,
};

/// The value that [`shared`] last returned on this thread.
pub(crate) type Last<T> = RefCell<Weak<T>>;

/// Returns the `last` value if it is still in use and equals `value`. Otherwise returns `value` in
/// a new `Arc`, and stores that as the last.
#[inline]
pub(crate) fn shared<T>(
    last: &'static LocalKey<Last<T>>,
    value: T,
    is_equal: impl FnOnce(&T, &T) -> bool,
) -> Arc<T> {
    let equal = last
        .with_borrow(Weak::upgrade)
        .filter(|last| is_equal(last, &value));
    equal.unwrap_or_else(|| {
        let new = Arc::new(value);
        last.set(Arc::downgrade(&new));
        new
    })
}

pub(crate) fn address<T>(of: Option<&Arc<T>>) -> Option<*const T> {
    of.map(Arc::as_ptr)
}
