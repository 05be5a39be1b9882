//! Locks a mutex without regard to poisoning. ferry's crates use this helper for most of their
//! `std` mutexes.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, even if a thread panicked while holding it. The caller must ensure that the value
/// stays usable after such a panic, as it does if it is replaced as a whole or only added to.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
