//! Tracks the callers' usual timeout, in seconds. Many thresholds of the default rule are fractions
//! of it. PURE (no clock, IO or async).
//!
//! The usual timeout is the median over the last three batches, so that one caller's unusual
//! deadline does not affect the next callers.

use crate::limit::Sample;

/// Timeout assumed for callers without a deadline, in seconds, unless `ASSUMED_OF_LEAST` gives
/// more.
const ASSUMED: f64 = 3.0;
/// Minimum timeout assumed for callers without a deadline, as a multiple of the least latency.
const ASSUMED_OF_LEAST: f64 = 4.0;

/// The timeouts of the last three batches, oldest first.
#[derive(Debug, Default)]
pub(super) struct UsualTimeout(Option<[f64; 3]>);

impl UsualTimeout {
    pub(super) fn learn(&mut self, sample: &Sample, least: Option<f64>) {
        let newest = match sample.patience {
            Some(patience) => patience.length().as_secs_f64(),
            None => ASSUMED.max(ASSUMED_OF_LEAST * least.unwrap_or(sample.rtt().as_secs_f64())),
        };
        let [_, older, old] = self.0.unwrap_or([newest; 3]);
        self.0 = Some([older, old, newest]);
    }

    pub(super) fn seconds(&self) -> f64 {
        self.0
            .map_or(ASSUMED, |[a, b, c]| c.clamp(a.min(b), a.max(b)))
    }
}
