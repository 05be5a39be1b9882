//! Wakes the worker when an arrival matters, and only then.
//!
//! While batches are in flight, most arrivals change nothing: they will leave with the next
//! permit or when their window is full. Waking the worker for each of them, as a channel's
//! own `recv` does, cost more than the rest of the batching together, since the worker mostly
//! sleeps on another thread. So the worker says what it will sleep through: a number of
//! arrivals, and whatever is in no hurry before the worker next looks by itself.
//!
//! An arrival is counted, then sent, and only then may it wake the worker. If it were counted
//! after it is sent, a caller's thread could lose its turn in between, and the worker could take
//! the arrival before it is counted. The worker would then wait for one more arrival than there
//! is to come, and sleep through the next one.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use super::{Close, WindowSettings};
use crate::clock::now;

/// What decides whether an arrival wakes the worker.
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

/// What the worker sleeps through.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sleep {
    /// Entries that the worker has taken since the start, by weight.
    pub(super) seen: u64,
    /// How many further arrivals may fill a window; `None` if one is full already.
    pub(super) room: Option<u64>,
    /// Whether a permit is awaited. Whatever arrives then is taken when the window is sealed, and
    /// matters only if it fills a window, or once it has waited too long.
    pub(super) awaits_permit: bool,
    /// When the worker looks by itself.
    pub(super) timer: Option<Instant>,
    /// Whether an adaptive window is open. If so, `timer` already allows for the upstream's
    /// pace, by which another adaptive window would close too.
    pub(super) is_adaptive: bool,
}

impl Sleep {
    /// Whether an arrival may matter in this sleep that did not matter in `last`.
    fn is_lighter(&self, last: &Self) -> bool {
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

/// What the worker remembers of its sleeps.
#[derive(Debug, Default)]
pub(super) struct SleepHistory {
    last: Option<Sleep>,
    /// Of the arrivals up to this count, some may have been judged by the sleep before, or
    /// have woken the worker already. They are taken before the worker sleeps again.
    unsure: u64,
    /// How many it had taken when it last looked again instead of sleeping.
    looked_again: Option<u64>,
}

/// Callers notify it, and the worker waits for it.
#[derive(Debug)]
pub(crate) struct Wakeup {
    /// The moment that `timer` counts from.
    base: Instant,
    /// Entries that arrived since the start, by weight.
    arrived: AtomicU64,
    /// How many of them the worker had taken when it went to sleep.
    seen: AtomicU64,
    /// The number of the arrival that wakes the worker.
    wake_at: AtomicU64,
    /// When the worker looks by itself, in nanoseconds, and below that the bits [`AWAITS_PERMIT`]
    /// and [`IS_ADAPTIVE`].
    timer: AtomicU64,
    notify: Notify,
}

/// The worker takes this number of entries even while it waits for a permit. They need half as much memory
/// again in the channel as in their window.
const MOST_UNSEEN: u64 = 2_048;
/// `wake_at` while a full window waits for a permit.
const NONE: u64 = u64::MAX;
/// The bits in `timer` for the fields of [`Sleep`] that have these names, and their number.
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
    /// Counts entries that are about to be sent. Returns how many that makes since the start.
    pub(super) fn count(&self, entries: u32) -> u64 {
        // SeqCst, here and below: either this addition comes first or the worker's store
        // does, and the later of the two sees the earlier one.
        let entries = u64::from(entries);
        self.arrived.fetch_add(entries, Ordering::SeqCst) + entries
    }

    /// The entries that made the count `arrived` are in the channel now: wakes the
    /// worker if they matter.
    #[inline]
    pub(super) fn sent(&self, arrived: u64, arrival: &Arrival) {
        let wake_at = self.wake_at.load(Ordering::SeqCst);
        if arrived >= wake_at || self.matters(arrived, wake_at == NONE, arrival) {
            self.notify.notify_one();
        }
    }

    /// Whether an arrival needs something before the worker next looks.
    fn matters(&self, arrived: u64, is_full: bool, arrival: &Arrival) -> bool {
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
            // Perhaps all of them belong to one window that was not open before.
            || new >= u64::from(window.max_entries.get())
            || window.linger.min(arrival.max_wait) < left
            || slack.is_some_and(|slack| slack < left * 4)
    }

    /// Wakes the worker whatever it waits for.
    pub(super) fn wake(&self) {
        self.notify.notify_one();
    }

    /// Sleeps until an arrival matters, or until woken for another reason. May
    /// return early.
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
        // Every arrival that was judged by the sleep before has been counted by now.
        if history.last.is_none_or(|last| sleep.is_lighter(&last)) {
            history.unsure = arrived;
        }
        history.last = Some(sleep);
        if arrived < wake_at && history.unsure <= sleep.seen {
            self.notify.notified().await;
            // Whoever woke us has been counted by now. Its entry may stand in the channel behind
            // one that is still being written, and so be out of reach; nobody wakes us for it
            // again.
            history.unsure = self.arrived.load(Ordering::SeqCst);
        } else if history.looked_again.replace(sleep.seen) == Some(sleep.seen) {
            // It has looked again and found nothing new, so an entry is counted and not sent yet:
            // its sender, and everybody else on this thread, has a turn first. Not before, since
            // no caller can wake the worker from this, and on a busy thread it takes long.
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
