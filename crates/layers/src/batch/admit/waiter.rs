//! A guard that records in `CancelTimes` how long a caller without a deadline waited before it
//! cancelled. `Queue::waiter` creates it.

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use crate::batch::admit::leavers::CancelTimes;
use crate::{clock::now, lock::lock};

/// A guard held while a caller without a deadline waits. Dropping it records a cancellation.
#[derive(Debug)]
pub struct Waiter {
    /// `None` once the caller has its answer.
    pub(crate) leavers: Option<Arc<Mutex<CancelTimes>>>,
    pub(crate) since: Instant,
}

impl Waiter {
    /// Disarms the guard, because the caller has its answer.
    pub fn answered(mut self) {
        self.leavers = None;
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(leavers) = &self.leavers {
            lock(leavers).add(now().saturating_duration_since(self.since));
        }
    }
}
