//! Computes how long a simulated sidecar keeps the permit of a request whose callers have left. All
//! times are in seconds.
//!
//! This is a model of the proxy's `call/usual_time.rs`, `pipeline/cancel.rs` and `route/turn.rs`.

/// The latency that is assumed before the first answer.
const FIRST_GUESS: f64 = 1.0;
/// Each slower answer raises the minimum latency by at most this factor.
const RISE: f64 = 1.0 + 1.0 / 256.0;
/// The weight of the newest latency in the mean.
const GAIN: f64 = 0.25;
/// The cap on a typical call's latency, as a multiple of the minimum latency.
const MAX_TYPICAL_OF_LEAST: f64 = 4.0;

/// The minimum and the mean latency of one method's recent answers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UsualTime {
    least: Option<f64>,
    mean: Option<f64>,
}

impl UsualTime {
    /// Records an answer that arrived after `took`. An answer faster than `shortcut_below` is
    /// ignored, because it skipped the upstream's work.
    pub(super) fn on_answer(&mut self, took: f64, shortcut_below: f64) {
        if took < shortcut_below {
            return;
        }
        self.add_to_mean(took);
        self.least.take_if(|least| *least < shortcut_below);
        self.least = Some(self.least.map_or(took, |least| took.min(RISE * least)));
    }

    fn add_to_mean(&mut self, took: f64) {
        self.mean = Some(self.mean.map_or(took, |mean| mean + GAIN * (took - mean)));
    }

    /// Returns whether a request that was cancelled after `took` is treated as a timeout, because
    /// it ran longer than the minimum latency.
    pub(super) fn is_outlasted(&self, took: f64) -> bool {
        took > self.least.unwrap_or(FIRST_GUESS)
    }

    /// Returns how much longer a `limited` call keeps its permit if its caller left after `took`.
    pub(super) fn rest_of_call(&self, took: f64, batch_timeout: f64) -> f64 {
        let longest = MAX_TYPICAL_OF_LEAST * self.least.unwrap_or(FIRST_GUESS);
        let typical = self.mean.unwrap_or(FIRST_GUESS).min(longest);
        (typical.min(batch_timeout) - took).max(0.0)
    }

    /// Returns how much longer a batch keeps its permit if its callers left after `took`. A batch
    /// that has outlasted the mean is assumed to need twice `took`, which also raises the mean.
    pub(super) fn rest_of_batch(&mut self, took: f64, batch_timeout: f64) -> f64 {
        let mut lasts = self.mean.unwrap_or(FIRST_GUESS);
        if took >= lasts {
            lasts = 2.0 * took;
            self.add_to_mean(lasts);
        }
        (lasts - took).min(batch_timeout)
    }
}
