//! Spaces requests for a server that has pushed back, and holds reads until they show earlier writes.

use std::{cell::Cell, rc::Rc, time::Duration};

use tokio::time::{Instant, sleep_until};

/// The bounds of the gap between two requests, once there is one.
const MIN_GAP: Duration = Duration::from_millis(2);
const MAX_GAP: Duration = Duration::from_secs(1);
/// Each answer shortens the gap by this factor.
const RECOVERY: f64 = 0.95;
/// Refusals within this time count once, since concurrent requests meet one limit together.
const SAME_REFUSAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Pace {
    gap: Cell<Duration>,
    last_turn: Cell<Option<Instant>>,
    slowed_at: Cell<Option<Instant>>,
    holds: Rc<()>,
    /// How long after a write the reads show it.
    pub(crate) lag: Cell<Duration>,
    written_at: Cell<Option<Instant>>,
}

impl Pace {
    /// Waits until the next request may be sent.
    pub(crate) async fn turn(&self) {
        if self.gap.get() >= MIN_GAP {
            let now = Instant::now();
            let turn = self
                .last_turn
                .get()
                .map_or(now, |last| now.max(last + self.gap.get()));
            self.last_turn.set(Some(turn));
            sleep_until(turn).await;
        }
    }

    /// Waits until reads show all writes so far.
    pub(crate) async fn catch_up(&self) {
        if let Some(written_at) = self.written_at.get()
            && written_at.elapsed() < self.lag.get()
        {
            sleep_until(written_at + self.lag.get()).await;
        }
    }

    /// The gap does not shrink while the result lives. Otherwise a long trial would meet a rate limit in each attempt.
    pub(crate) fn slow_down(&self) -> Rc<()> {
        if self
            .slowed_at
            .get()
            .is_none_or(|at| at.elapsed() >= SAME_REFUSAL)
        {
            self.slowed_at.set(Some(Instant::now()));
            self.gap.set((2 * self.gap.get()).clamp(MIN_GAP, MAX_GAP));
        }
        self.holds.clone()
    }

    pub(crate) fn on_answer(&self) {
        if Rc::strong_count(&self.holds) == 1 {
            self.gap.set(self.gap.get().mul_f64(RECOVERY));
        }
    }

    pub(crate) fn on_write(&self) {
        self.written_at.set(Some(Instant::now()));
    }
}
