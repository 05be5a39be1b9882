//! The retry budget, which decides when the retry layer may resend a batch or a half.
//!
//! While the budget lasts, a batch is resent at once. The budget is a fraction of all batches sent,
//! so that retries cannot double the load on an upstream that fails everything.
//!
//! Once the budget is spent, batches queue for a *slot*. At first there is one slot, so one batch
//! is resent while the others wait for its result. Each answered resend adds a slot, as in TCP's
//! slow start, and each failed one removes a slot. The queue therefore drains quickly once the
//! upstream is back.
//!
//! The queue exists for a Raft group without a leader. Such a group rejects each call at once, so
//! every call becomes a batch of its own. Hundreds of them would exhaust any budget, although their
//! callers have time to wait.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use prometheus::IntCounterVec;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout_at},
};
use tower::retry::budget::{Budget, TpsBudget};

/// How long a sent batch counts towards the budget.
const REMEMBERED: Duration = Duration::from_secs(10);
/// The resends per second that are always allowed. At low traffic, a fraction of the batches would
/// allow none.
const MIN_RESENDS_PER_SECOND: u32 = 10;
/// The fraction of all batches that may be resent, in addition to [`MIN_RESENDS_PER_SECOND`].
const PART: f32 = 0.2;
/// The mean delay before a queued resend, if the previous one failed.
const PAUSE: Duration = Duration::from_millis(100);
/// The most slots, and so the most queued resends in flight at once.
const WIDEST: usize = 64;
/// The most bytes of batches that may queue for a slot, over all methods together.
const WAITING: usize = 64 << 20;

/// The retry budget of one method at one upstream. Each method has its own, so that one failing
/// method cannot use up the budget of the others.
#[derive(Debug)]
pub(super) struct RetryBudget {
    budget: TpsBudget,
    /// The slots for resends beyond the budget.
    line: Semaphore,
    /// The total number of slots in `line`, free or taken.
    width: AtomicUsize,
    /// Whether the last resend that held a slot failed.
    failed: AtomicBool,
    /// The bytes of the batches that queue for a slot.
    waiting: AtomicUsize,
    /// This method's share of [`WAITING`].
    room: usize,
    counted: IntCounterVec,
}

/// Permission to resend one batch once.
pub(super) struct RetryPermission<'a> {
    of: &'a RetryBudget,
    /// The batch's slot, or `None` if the budget covered the resend.
    place: Option<SemaphorePermit<'a>>,
}

impl RetryBudget {
    /// Creates the budget of one method. `methods` is the number of methods that share [`WAITING`].
    /// `counted` counts resends by reason.
    pub(super) fn new(methods: usize, counted: IntCounterVec) -> Self {
        Self {
            budget: TpsBudget::new(REMEMBERED, MIN_RESENDS_PER_SECOND, PART),
            line: Semaphore::new(1),
            width: AtomicUsize::new(1),
            failed: AtomicBool::default(),
            waiting: AtomicUsize::default(),
            room: WAITING / methods.max(1),
            counted,
        }
    }

    /// Records that a batch is sent for the first time.
    pub(super) fn sent(&self) {
        self.budget.deposit();
    }

    pub(super) fn count(&self, reason: &str) {
        self.counted.with_label_values(&[reason]).inc();
    }

    /// Waits until a batch of `bytes` bytes may be resent. Returns `None` if that would be after
    /// `end`, if the queue is full, or if `waits` reports that all of the batch's callers have
    /// left.
    pub(super) async fn acquire(
        &self,
        reason: &str,
        bytes: usize,
        end: Instant,
        waits: impl Fn() -> bool,
    ) -> Option<RetryPermission<'_>> {
        if !waits() {
            return None;
        }
        if self.budget.withdraw() {
            self.count(reason);
            return Some(RetryPermission {
                of: self,
                place: None,
            });
        }
        self.count("no_budget");
        let _waits = Waits::beside(&self.waiting, bytes, self.room)?;
        let place = timeout_at(end, self.line.acquire()).await.ok()?.ok()?;
        if !waits() {
            return None;
        }
        if self.failed.load(Ordering::Relaxed) {
            let pause = PAUSE.mul_f64(0.5 + fastrand::f64());
            if Instant::now() + pause >= end {
                return None;
            }
            sleep(pause).await;
        }
        self.count(reason);
        Some(RetryPermission {
            of: self,
            place: Some(place),
        })
    }
}

impl RetryPermission<'_> {
    /// Reports whether the upstream answered the resend. If nothing was sent, drop the permission
    /// instead.
    pub(super) fn ended(self, answered: bool) {
        let (Some(place), of) = (self.place, self.of) else {
            return;
        };
        of.failed.store(!answered, Ordering::Relaxed);
        // An answer adds a slot. A failure removes the resend's slot, unless it is the only one.
        let width = |width: usize| match answered {
            true => (width < WIDEST).then_some(width + 1),
            false => (width > 1).then_some(width - 1),
        };
        let (set, get) = (Ordering::Relaxed, Ordering::Relaxed);
        let changed = of.width.fetch_update(set, get, width).is_ok();
        match answered {
            true if changed => of.line.add_permits(1),
            false if changed => place.forget(),
            _ => {}
        }
    }
}

/// A guard that counts a batch's bytes as queued until it is dropped.
struct Waits<'a>(&'a AtomicUsize, usize);

impl<'a> Waits<'a> {
    fn beside(waiting: &'a AtomicUsize, bytes: usize, room: usize) -> Option<Self> {
        let others = waiting.fetch_add(bytes, Ordering::Relaxed);
        let waits = Self(waiting, bytes);
        (others == 0 || others + bytes <= room).then_some(waits)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Opts;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn past_the_budget_tries_widen_while_they_help_and_narrow_as_they_fail() {
        let counted = IntCounterVec::new(Opts::new("again", "again"), &["reason"]);
        let budget = RetryBudget::new(1, counted.expect("a metric"));
        while budget.budget.withdraw() {}
        let within = Duration::from_secs(1);
        let turn = || budget.acquire("retry", 1, Instant::now() + within, || true);
        for _ in 0..3 {
            turn().await.expect("it is its turn").ended(true);
        }
        let mut under_way = Vec::new();
        while let Some(turn) = turn().await {
            under_way.push(turn);
        }
        assert_eq!(under_way.len(), 4);
        under_way.into_iter().for_each(|turn| turn.ended(false));
        let alone = turn().await.expect("one is left");
        assert!(turn().await.is_none(), "and no other");
        drop(alone);
        let left = budget.acquire("retry", 1, Instant::now() + within, || false);
        assert!(left.await.is_none(), "nobody waits for it");
        assert!(turn().await.is_some(), "it has taken nothing along");
    }
}
