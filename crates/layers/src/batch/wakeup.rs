//! Wakes the batching worker (`worker.rs`) only for those arriving requests that it must act on.
//!
//! While batches are in flight, most arrivals change nothing: they are sent with the next permit,
//! or when their *window* (the queue from which a batch is cut) is full. The worker usually sleeps
//! on another thread, and waking it for each arrival, as a channel's `recv` does, would cost more
//! than the rest of the batching together. So the worker publishes a [`Sleep`], and each caller of
//! `Batcher::submit` checks its own [`Arrival`] against that.
//!
//! For example, a window holds 40 of 100 entries, and the worker's timer fires in 2 ms. The next 59
//! entries let the worker sleep, and the 60th wakes it. So does an entry that cannot wait 2 ms.
//!
//! A caller must first count its entries, then send them, and only then wake the worker. If it sent
//! first, the worker could take an entry that is not counted yet. The count would then lag behind
//! the worker's threshold, and the worker would sleep through an arrival that should wake it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use super::{Close, WindowSettings};
use crate::clock::now;

/// The facts about a new request that decide whether it wakes the worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(super) at: Instant,
    /// The settings of its window.
    pub(super) window: WindowSettings,
    /// Whether entries like it fill the window by bytes before they fill it by count.
    pub(super) is_large: bool,
    /// The time left to its deadline.
    pub(super) slack: Option<Duration>,
    pub(super) max_wait: Duration,
}

/// The conditions under which the worker's current sleep ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sleep {
    /// The number of entries that the worker has taken from the channel so far.
    pub(super) seen: u64,
    /// The number of further entries that wakes the worker, usually because they may fill a window.
    /// `None` if a full window is already waiting for a permit.
    pub(super) room: Option<u64>,
    /// Whether the worker is waiting for a permit. It takes all new entries once it has the permit,
    /// so until then an entry matters only if it fills a window or would wait too long.
    pub(super) awaits_permit: bool,
    /// When the worker wakes even if nothing arrives.
    pub(super) timer: Option<Instant>,
    /// Whether a window with [`Close::Adaptive`] holds entries. If so, `timer` already follows the
    /// pace of batches, which would also decide when a new adaptive window closes.
    pub(super) is_adaptive: bool,
}

impl Sleep {
    /// Returns whether some arrival could end this sleep although it would not have ended `last`.
    fn wakes_more_easily_than(&self, last: &Self) -> bool {
        let later = match (self.timer, last.timer) {
            (Some(timer), Some(last)) => timer > last,
            (timer, last) => timer.is_none() && last.is_some(),
        };
        later
            || (self.room.is_some() && last.room.is_none())
            || (!self.awaits_permit && last.awaits_permit)
            || (!self.is_adaptive && last.is_adaptive)
    }
}

/// The state that [`Wakeup::wait`] keeps from one sleep to the next, so that no wakeup is lost.
#[derive(Debug, Default)]
pub(super) struct SleepHistory {
    last: Option<Sleep>,
    /// The worker must have taken this many entries before it sleeps again. Their callers may have
    /// checked an earlier [`Sleep`] or already sent their wakeup, so they will not wake it now.
    must_take_before_sleep: u64,
    /// The value of [`Sleep::seen`] when `wait` last returned without sleeping.
    seen_at_last_skip: Option<u64>,
}

/// The state that callers and the worker share: the count of arrivals, and the current [`Sleep`].
#[derive(Debug)]
pub(crate) struct Wakeup {
    /// The moment that `timer` counts from.
    base: Instant,
    /// The number of entries that callers have counted so far. A request may hold several.
    arrived: AtomicU64,
    /// The number of entries that the worker had taken when it went to sleep.
    seen: AtomicU64,
    /// The value of `arrived` at which a caller wakes the worker.
    wake_at: AtomicU64,
    /// [`Sleep::timer`] in nanoseconds since `base`, shifted left by [`BITS`]. The low bits hold
    /// the flags [`AWAITS_PERMIT`] and [`IS_ADAPTIVE`].
    timer: AtomicU64,
    notify: Notify,
}

/// This many entries in the channel wake the worker even while it waits for a permit. An entry
/// needs 1.5 times as much memory in the channel as in its window.
const MOST_UNSEEN: u64 = 2_048;
/// The value of `wake_at` while a full window waits for a permit. No count reaches it.
const NONE: u64 = u64::MAX;
/// The flags in `Wakeup::timer` for the [`Sleep`] fields of the same names. `BITS` is their number.
const IS_ADAPTIVE: u64 = 1;
const AWAITS_PERMIT: u64 = 2;
const BITS: u32 = 2;

impl Default for Wakeup {
    fn default() -> Self {
        Self {
            base: now(),
            arrived: AtomicU64::default(),
            seen: AtomicU64::default(),
            wake_at: AtomicU64::default(),
            timer: AtomicU64::default(),
            notify: Notify::default(),
        }
    }
}

impl Wakeup {
    /// Counts `entries` that are about to be sent, and returns the new total for [`Self::sent`].
    pub(super) fn count(&self, entries: u32) -> u64 {
        // This addition and the worker's store to `wake_at` are both SeqCst, as are the loads that
        // follow them. So the worker sees the new count, or the caller sees the new `wake_at`.
        let entries = u64::from(entries);
        self.arrived.fetch_add(entries, Ordering::SeqCst) + entries
    }

    /// Wakes the worker if it must act on `arrival`. Call this once the entries are in the channel,
    /// with the total that [`Self::count`] returned as `arrived`.
    #[inline]
    pub(super) fn sent(&self, arrived: u64, arrival: &Arrival) {
        let wake_at = self.wake_at.load(Ordering::SeqCst);
        if arrived >= wake_at || self.needs_wakeup(arrived, wake_at == NONE, arrival) {
            self.notify.notify_one();
        }
    }

    /// Returns whether `arrival` may need the worker before the worker's timer fires. `is_full`
    /// says that a full window is already waiting for a permit.
    fn needs_wakeup(&self, arrived: u64, is_full: bool, arrival: &Arrival) -> bool {
        let Arrival { window, slack, .. } = *arrival;
        let timer = self.timer.load(Ordering::Relaxed);
        let left = (timer >> BITS).saturating_sub(self.nanos(arrival.at));
        let left = Duration::from_nanos(left);
        let new = arrived.saturating_sub(self.seen.load(Ordering::Relaxed));
        if timer & AWAITS_PERMIT != 0 {
            return arrival.max_wait < left || (arrival.is_large && !is_full) || new >= MOST_UNSEEN;
        }
        let is_adaptive = timer & IS_ADAPTIVE != 0;
        arrival.is_large
            || (window.close == Close::Adaptive && !is_adaptive)
            // The new entries may all have one partition, and fill a window that was empty.
            || new >= u64::from(window.max_entries.get())
            || window.linger.min(arrival.max_wait) < left
            || slack.is_some_and(|slack| slack < left * 4)
    }

    /// Wakes the worker unconditionally.
    pub(super) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Publishes `sleep`, and waits until a caller wakes the worker. May return early. The worker
    /// must wait for `sleep.timer` itself.
    pub(super) async fn wait(&self, history: &mut SleepHistory, sleep: Sleep) {
        let wake_at = sleep.room.map_or(NONE, |room| sleep.seen + room);
        let timer = sleep.timer.map_or(u64::MAX >> BITS, |at| self.nanos(at));
        let timer = timer << BITS
            | (u64::from(sleep.awaits_permit) * AWAITS_PERMIT)
            | (u64::from(sleep.is_adaptive) * IS_ADAPTIVE);
        self.timer.store(timer, Ordering::Relaxed);
        self.seen.store(sleep.seen, Ordering::Relaxed);
        self.wake_at.store(wake_at, Ordering::SeqCst);
        let arrived = self.arrived.load(Ordering::SeqCst);
        // Every caller that checked the previous `Sleep` is included in `arrived`. If that check
        // was laxer than the new one, their entries must be taken before the worker sleeps.
        if history
            .last
            .is_none_or(|last| sleep.wakes_more_easily_than(&last))
        {
            history.must_take_before_sleep = arrived;
        }
        history.last = Some(sleep);
        if arrived < wake_at && history.must_take_before_sleep <= sleep.seen {
            self.notify.notified().await;
            // The caller that woke us is included in the count. But its entry may be stuck in the
            // channel behind one that is still being written, and no second wakeup will come. So do
            // not sleep again until all counted entries have been taken.
            history.must_take_before_sleep = self.arrived.load(Ordering::SeqCst);
        } else if history.seen_at_last_skip.replace(sleep.seen) == Some(sleep.seen) {
            // The worker has taken nothing since it last skipped its sleep, so an entry is counted
            // but not sent yet. Yield, so that its sender and this thread's other tasks can run.
            // The first skip does not yield, because a yield takes long on a busy thread and no
            // caller can cut it short.
            tokio::task::yield_now().await;
        }
    }

    fn nanos(&self, at: Instant) -> u64 {
        let nanos = at.saturating_duration_since(self.base).as_nanos();
        u64::try_from(nanos)
            .unwrap_or(u64::MAX)
            .min(u64::MAX >> BITS)
    }
}

#[cfg(test)]
mod tests;
