//! Notices that the upstream keeps refusing single calls for a quota, which larger batches would spare.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use ferry_layers::lock::lock;

/// The errors that count as repeated, if none follows the last by more than the time below.
const REPEATED: u32 = 5;
const REMEMBERED: Duration = Duration::from_secs(60);

/// The number of recent errors, and the time of the last.
#[derive(Debug, Default)]
pub(super) struct QuotaErrors(Mutex<Option<(u32, Instant)>>);

impl QuotaErrors {
    pub(super) fn add(&self, now: Instant) {
        let count = self.recent(now).saturating_add(1);
        *lock(&self.0) = Some((count, now));
    }

    pub(super) fn are_repeated(&self, now: Instant) -> bool {
        self.recent(now) >= REPEATED
    }

    fn recent(&self, now: Instant) -> u32 {
        lock(&self.0)
            .filter(|(_, last)| now < *last + REMEMBERED)
            .map_or(0, |(count, _)| count)
    }
}
