//! A mutex with an atomic flag that says whether its state is *clear*, that is, has nothing for a
//! call to act on. The state is clear most of the time, so the request path checks the flag and
//! skips the lock.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use ferry_layers::internal::{lock, now};

#[derive(Debug)]
pub(crate) struct Gated<T> {
    state: Mutex<T>,
    /// The result of `test` after the latest change.
    is_clear: AtomicBool,
    test: fn(&T) -> bool,
}

impl<T> Gated<T> {
    /// Wraps `state`. `is_clear` is evaluated again after each change.
    pub(crate) fn new(state: T, is_clear: fn(&T) -> bool) -> Self {
        Self {
            is_clear: is_clear(&state).into(),
            state: Mutex::new(state),
            test: is_clear,
        }
    }

    #[inline]
    pub(crate) fn is_clear(&self) -> bool {
        self.is_clear.load(Relaxed)
    }

    /// Runs `change` under the lock, with the current time.
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut T, Instant) -> R) -> R {
        let mut state = lock(&self.state);
        let result = change(&mut state, now());
        self.is_clear.store((self.test)(&state), Relaxed);
        result
    }
}
