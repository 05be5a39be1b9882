//! Reports how long a caller without a deadline waited before it gave up.

use std::{
    sync::{Arc, Mutex},
    time::Instant,
};

use crate::batch::admit::leavers::Leavers;
use crate::{clock::now, lock::lock};

/// Stands for a caller who waits. Dropping it means that the caller has given up.
#[derive(Debug)]
pub struct Waiter {
    /// `None` once the caller has its answer.
    pub(crate) leavers: Option<Arc<Mutex<Leavers>>>,
    pub(crate) since: Instant,
}

impl Waiter {
    /// The caller has not given up.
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
