//! Locks a mutex without regard to poisoning. All of ferry's crates use this helper for their `std`
//! mutexes.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, even if a thread panicked while holding it. Use this only for values that a panic
/// cannot leave half updated, such as those that are replaced as a whole or only added to.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
