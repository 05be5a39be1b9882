//! Decides when a batch may be sent again.
//!
//! As long as a budget lasts, it is sent again at once. The budget is a fraction of all
//! batches sent, so that an upstream that fails everything does not get twice the load
//! for it.
//!
//! After that, batches take turns: one is tried, and the others wait for its result. This
//! is for a Raft group without a leader, where each call is refused at once and therefore
//! leaves as a batch of its own: hundreds of them would exhaust any budget, while their
//! callers have time to wait. Each try that is answered allows one more at a time, as in
//! TCP's slow start, so all waiting batches have left soon after the upstream is back.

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

/// The period that the budget looks back on.
const REMEMBERED: Duration = Duration::from_secs(10);
/// Resends per second that are always allowed: where little is sent, a fraction of it would
/// be nothing.
const ALWAYS: u32 = 10;
/// The fraction of all batches that may be sent again in addition.
const PART: f32 = 0.2;
/// The pause between two tries in turn while they fail.
const PAUSE: Duration = Duration::from_millis(100);
/// The most tries in turn at the same time.
const WIDEST: usize = 64;
/// The most bytes of batches that wait for their turn, over all methods together.
const WAITING: usize = 64 << 20;

/// Decides about the batches of one method to one upstream. Methods are kept apart because
/// one may fail for reasons of its own, and would use up what the others need.
#[derive(Debug)]
pub(super) struct RetryBudget {
    budget: TpsBudget,
    line: Semaphore,
    /// How many permits `line` has in all.
    width: AtomicUsize,
    /// Whether the last try in turn failed.
    failed: AtomicBool,
    waiting: AtomicUsize,
    /// This method's share of [`WAITING`].
    room: usize,
    counted: IntCounterVec,
}

/// The permission to send a batch again, once.
pub(super) struct RetryPermission<'a> {
    of: &'a RetryBudget,
    /// The batch's place among the tries in turn; `None` if the budget paid for it.
    place: Option<SemaphorePermit<'a>>,
}

impl RetryBudget {
    /// For one of `methods` methods. `counted` counts resends by reason.
    pub(super) fn new(methods: usize, counted: IntCounterVec) -> Self {
        Self {
            budget: TpsBudget::new(REMEMBERED, ALWAYS, PART),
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

    /// Waits until a batch of this many `bytes` may be sent again. `None` if that would be
    /// after `end`, if too much is waiting already, or if nobody `waits` for the batch any
    /// more.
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
    /// Reports whether the upstream answered. If nothing was sent, drop the permission
    /// instead.
    pub(super) fn ended(self, answered: bool) {
        let (Some(place), of) = (self.place, self.of) else {
            return;
        };
        of.failed.store(!answered, Ordering::Relaxed);
        // A try that fails takes its own place out of the line, unless it is the last one.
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

/// Bytes that are counted as waiting until this is dropped.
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
