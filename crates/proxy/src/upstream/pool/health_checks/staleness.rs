//! Lets calls wait briefly for a fresh verdict after a pause in the traffic.
//!
//! An idle ferry seldom polls, so a replica may have become a standby since its last verdict. The
//! first call starts a round, and a whole burst could leave before that round ends.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ferry_layers::lock::lock;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

use crate::upstream::pool::ConnectionPool;

/// The age at which a verdict can be stale. It exceeds the usual pause, so steady traffic never waits.
pub(super) const STALE_AFTER: Duration = Duration::from_millis(1_500);
/// The longest that calls wait for a round.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(100);
/// A call waits for at most this fraction of its remaining time.
const MAX_WAIT_SHARE: f64 = 0.1;

/// Whether the verdict of one address is stale.
#[derive(Debug, Default)]
pub(crate) struct Staleness {
    /// While it is, the time that the last round took.
    round_time: Mutex<Option<Duration>>,
    ended: Notify,
}

/// Marks the verdict of one address as stale, until it is dropped.
pub(super) struct StaleGuard<'a> {
    staleness: &'a Staleness,
    /// How many addresses of the upstream have such a guard.
    count: &'a AtomicUsize,
}

impl Staleness {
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

/// Runs `round`, and drops `guard` at its end or after [`MAX_WAIT`]: a Check that hangs must not delay
/// every call until its timeout.
pub(super) async fn refresh<T>(guard: Option<StaleGuard<'_>>, round: impl Future<Output = T>) -> T {
    let mut round = pin!(round);
    if guard.is_some()
        && let Ok(done) = timeout(MAX_WAIT, &mut round).await
    {
        return done;
    }
    drop(guard);
    round.await
}

/// Waits for the rounds that refresh the stale verdicts of `pools`, as far as a call with this
/// `deadline` has time for them. The caller has reported its use, which starts those rounds.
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
