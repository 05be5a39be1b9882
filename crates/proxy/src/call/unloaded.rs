//! Tells callers who gave up on a slow upstream from those who left for reasons of their own.
//!
//! Many clients send no deadline, and only reset a call when their own timer fires. To the limit,
//! that is a timeout if an idle upstream would have answered by then.

use std::{sync::Mutex, time::Duration};

use ferry_layers::lock::lock;

/// The latency that is assumed before any call has been answered.
pub(crate) const FIRST_GUESS: Duration = Duration::from_secs(1);
/// Each slower answer raises the estimate by one part in so many, so that it follows a longer path.
const RISE: u32 = 256;

/// The least latency of one method's recent answers.
#[derive(Debug, Default)]
pub(crate) struct UnloadedLatency(Mutex<Option<Duration>>);

impl UnloadedLatency {
    pub(crate) fn learn(&self, took: Duration) {
        let mut least = lock(&self.0);
        *least = Some(least.map_or(took, |least| took.min(least + least / RISE)));
    }

    /// Whether a call that was given up after this time counts as a timeout.
    pub(crate) fn is_outlasted(&self, waited: Duration) -> bool {
        waited > lock(&self.0).unwrap_or(FIRST_GUESS)
    }
}
