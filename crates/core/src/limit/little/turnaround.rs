//! How long a permit stays unused between an answer and the next batch, although callers press.
//! PURE.
//!
//! On a busy machine the next batch waits for a core before it can leave. The upstream must have
//! something to do meanwhile, and none of that time is part of a latency.

use std::time::Instant;

/// The weight of the newest turnaround in the mean.
const GAIN: f64 = 0.1;

/// Measures turnarounds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turnaround {
    /// The latest answer that no batch has followed yet.
    answered: Option<Instant>,
    seconds: f64,
}

impl Turnaround {
    pub(super) const fn answered(&mut self, now: Instant) {
        self.answered = Some(now);
    }

    /// A batch leaves. If callers press, it did not have to wait for its entries. But they may
    /// have paused before, so a turnaround counts as at most one latency, `srtt` in seconds.
    pub(super) fn leaves(&mut self, now: Instant, pressed: bool, srtt: f64) {
        if let Some(answered) = self.answered.take().filter(|_| pressed) {
            let seconds = now.saturating_duration_since(answered).as_secs_f64();
            self.seconds += GAIN * (seconds.min(srtt) - self.seconds);
        }
    }

    /// The mean in seconds.
    pub(super) const fn seconds(&self) -> f64 {
        self.seconds
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_pause_of_the_callers_is_no_turnaround() {
        let (mut turnaround, start) = (Turnaround::default(), Instant::now());
        turnaround.answered(start);
        turnaround.leaves(start + Duration::from_secs(3_600), true, 0.01);
        assert!(turnaround.seconds() < 0.01, "{turnaround:?}");
    }
}
