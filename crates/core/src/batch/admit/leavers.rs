//! How long the callers of a method wait if they send no deadline, as shown by those who gave up. PURE.
//!
//! That is no deadline: a hedging client leaves early, and the next caller may wait for ever. So it
//! only orders calls, and a call that has outlasted those waits is as good as any other.

use std::time::Duration;

/// The number of waits that are remembered.
const REMEMBERED: usize = 32;
/// A wait is typical if at least one remembered wait in this number is like it.
const TYPICAL_ONE_IN: usize = 8;
/// The factor by which the waits of callers with the same timer may differ.
const TIMER_SPREAD: f64 = 1.05;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leavers {
    /// A ring, in seconds.
    waits: [f32; REMEMBERED],
    count: usize,
}

impl Leavers {
    pub(crate) const fn add(&mut self, waited: Duration) {
        self.waits[self.count % REMEMBERED] = waited.as_secs_f32();
        self.count += 1;
    }

    /// Whether a caller who has `waited` is likely to leave `within` this time.
    pub(crate) fn leaves(&self, waited: Duration, within: Duration) -> bool {
        let span = waited.as_secs_f64() / TIMER_SPREAD..=(waited + within).as_secs_f64();
        let known = &self.waits[..self.count.min(REMEMBERED)];
        let alike = known
            .iter()
            .filter(|wait| span.contains(&f64::from(**wait)))
            .count();
        alike > 0 && alike * TYPICAL_ONE_IN >= known.len()
    }
}
