//! Spaces out requests after the server has shown overload, and delays reads until earlier writes
//! are visible. `Server` holds the one `Pace`.
//!
//! The gap between requests starts at zero. Transient errors raise it to 2 ms, 4 ms and so on up to
//! 1 s, and each answer shrinks it by 5 %.

use std::{cell::Cell, rc::Rc, time::Duration};

use tokio::time::{Instant, sleep_until};

/// The bounds of the gap between two requests. A gap below the minimum counts as none.
const MIN_GAP: Duration = Duration::from_millis(2);
const MAX_GAP: Duration = Duration::from_secs(1);
/// Each answer multiplies the gap by this factor.
const RECOVERY: f64 = 0.95;
/// Refusals within this time count as one, since concurrent requests hit a limit together.
const SAME_REFUSAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Pace {
    gap: Cell<Duration>,
    last_turn: Cell<Option<Instant>>,
    slowed_at: Cell<Option<Instant>>,
    holds: Rc<()>,
    /// How long a read must wait after the last write.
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

    /// Waits until all earlier writes should be visible to reads.
    pub(crate) async fn catch_up(&self) {
        if let Some(written_at) = self.written_at.get()
            && written_at.elapsed() < self.lag.get()
        {
            sleep_until(written_at + self.lag.get()).await;
        }
    }

    /// Doubles the gap, and returns a guard. The gap does not shrink while a guard is held, since a
    /// long trial would otherwise speed up and hit the rate limit in every attempt.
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
