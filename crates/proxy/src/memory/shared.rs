//! Lets consecutive calls hold one copy of what they have in common. A client's calls come in runs.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
    thread::LocalKey,
};

/// The copy that a thread has handed out last.
pub(crate) type Last<T> = RefCell<Weak<T>>;

/// The `last` copy, if it is still in use and `is_equal` to `value`. Otherwise `value` itself.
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
