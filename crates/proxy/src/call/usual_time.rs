//! Tracks a method's usual latency, to decide how the limit treats a request whose callers have
//! left. `route/turn.rs` and `pipeline/cancel.rs` use it.
//!
//! Many clients send no deadline, and just reset the call when their own timer fires. The limit
//! counts that as a timeout if an idle upstream would have answered by then. Some servers keep
//! working on a cancelled call, so the request keeps its permit for as long as one usually takes.

use std::{sync::Mutex, time::Duration};

use ferry_layers::internal::lock;

/// The latency that is assumed before any call has been answered.
const FIRST_GUESS: Duration = Duration::from_secs(1);
/// Each slower answer raises the least latency by up to `1 / RISE`, so that the estimate follows a
/// lasting increase, such as a longer network path.
const RISE: u32 = 256;
/// The newest latency has a weight of `1 / SMOOTHING` in the mean.
const SMOOTHING: u32 = 4;
/// The cap on the typical latency, as a multiple of the least latency.
const MAX_TYPICAL_OF_LEAST: u32 = 4;

#[derive(Debug, Default)]
struct Latencies {
    least: Option<Duration>,
    mean: Option<Duration>,
}

/// The least and the mean latency of one method's recent answers.
#[derive(Debug, Default)]
pub(crate) struct UsualTime(Mutex<Latencies>);

impl UsualTime {
    /// Records an answer's latency. Ignores one below `shortcut_below`, the limiter's threshold for
    /// replies that skipped the work, such as cache hits. A least latency below that threshold is
    /// discarded too.
    pub(crate) fn on_answer(&self, took: Duration, shortcut_below: Duration) {
        if took < shortcut_below {
            return;
        }
        self.add_to_mean(took);
        let least = &mut lock(&self.0).least;
        least.take_if(|least| *least < shortcut_below);
        *least = Some(least.map_or(took, |least| took.min(least + least / RISE)));
    }

    pub(crate) fn add_to_mean(&self, took: Duration) {
        let mean = &mut lock(&self.0).mean;
        *mean = Some(mean.map_or(took, |mean| (mean * (SMOOTHING - 1) + took) / SMOOTHING));
    }

    pub(crate) fn mean(&self) -> Duration {
        lock(&self.0).mean.unwrap_or(FIRST_GUESS)
    }

    /// Returns the mean latency, capped so that a few slow calls cannot dominate it.
    pub(crate) fn typical(&self) -> Duration {
        let least = lock(&self.0).least.unwrap_or(FIRST_GUESS);
        self.mean().min(MAX_TYPICAL_OF_LEAST * least)
    }

    /// Returns whether a call that was cancelled after it had `waited` counts as a timeout.
    pub(crate) fn counts_as_timeout(&self, waited: Duration) -> bool {
        waited > lock(&self.0).least.unwrap_or(FIRST_GUESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_hits_do_not_turn_cancellations_into_timeouts() {
        let (usual, ms) = (UsualTime::default(), Duration::from_millis(1));
        usual.on_answer(ms, Duration::ZERO);
        for took in [400, 1] {
            usual.on_answer(took * ms, 100 * ms);
        }
        assert!(!usual.counts_as_timeout(300 * ms));
        assert!(usual.counts_as_timeout(500 * ms));
    }
}
