//! Makes calls wait briefly for a fresh health verdict after a gap in the traffic. The `Poller`
//! marks a verdict as stale, and the `EndpointPicker` waits in [`until_fresh`].
//!
//! An idle ferry seldom polls, so a replica may have become a standby since its last verdict. The
//! first call triggers a round of polls. Without the wait, a whole burst could be sent to the
//! standby before that round ends.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ferry_layers::internal::lock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::upstream::pool::ConnectionPool;

/// The age at which an unused verdict becomes stale. It exceeds the usual pause between rounds, so
/// steady traffic never waits.
pub(super) const STALE_AFTER: Duration = Duration::from_millis(1_500);
/// The maximum time for which a call waits for a round.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(100);
/// A call waits for at most this fraction of its remaining time.
const MAX_WAIT_SHARE: f64 = 0.1;

/// Whether the verdict of one address is stale.
#[derive(Debug, Default)]
pub(crate) struct Staleness {
    /// While the verdict is stale, the duration of the last round; otherwise `None`.
    round_time: Mutex<Option<Duration>>,
    ended: Notify,
}

/// Marks the verdict of one address as stale, until the guard is dropped.
pub(super) struct StaleGuard<'a> {
    staleness: &'a Staleness,
    /// The number of stale addresses in the address set.
    count: &'a AtomicUsize,
}

impl Staleness {
    /// Marks the verdict as stale. `round_time` is the duration of the last round.
    pub(super) fn begin<'a>(
        &'a self,
        round_time: Duration,
        count: &'a AtomicUsize,
    ) -> StaleGuard<'a> {
        *lock(&self.round_time) = Some(round_time);
        count.fetch_add(1, Ordering::Relaxed);
        StaleGuard {
            staleness: self,
            count,
        }
    }
}

impl Drop for StaleGuard<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        *lock(&self.staleness.round_time) = None;
        self.staleness.ended.notify_waiters();
    }
}

/// Waits for the rounds that refresh the stale verdicts of `pools`. Skips an address whose last
/// round took longer than a call with this `deadline` can wait.
///
/// The caller must have called `on_use`, which starts those rounds.
pub(crate) async fn until_fresh(pools: &[Arc<ConnectionPool>], deadline: Option<Instant>) {
    let now = Instant::now();
    let share = |at: Instant| at.saturating_duration_since(now).mul_f64(MAX_WAIT_SHARE);
    let wait = deadline.map_or(MAX_WAIT, share).min(MAX_WAIT);
    for pool in pools.iter().filter(|pool| pool.is_open()) {
        let ended = pool.staleness.ended.notified();
        let round_time = *lock(&pool.staleness.round_time);
        if round_time.is_some_and(|time| time <= wait) {
            _ = timeout_at(now + wait, ended).await;
        }
    }
}
