//! What a call counts as once its callers have left, by how long calls of its method take.
//!
//! Many clients send no deadline, and only reset a call when their own timer fires. To the limit,
//! that is a timeout if an idle upstream would have answered by then. Some servers work on regardless, so
//! the call keeps its permit for as long as one usually takes.

use std::{sync::Mutex, time::Duration};

use ferry_layers::lock::lock;

/// The latency that is assumed before any call has been answered.
const FIRST_GUESS: Duration = Duration::from_secs(1);
/// Each slower answer raises the estimate by one part in so many, so that it follows a longer path.
const RISE: u32 = 256;
/// The newest latency is one part in this number of the mean.
const SMOOTHING: u32 = 4;
/// The most least latencies that a typical call takes.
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
    /// By the limit's verdict, an answer that is quicker than `shortcut_below` has skipped the work.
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

    /// The mean, unless a few slow calls dominate it.
    pub(crate) fn typical(&self) -> Duration {
        let least = lock(&self.0).least.unwrap_or(FIRST_GUESS);
        self.mean().min(MAX_TYPICAL_OF_LEAST * least)
    }

    /// Whether a call that was given up after this time counts as a timeout.
    pub(crate) fn is_outlasted(&self, waited: Duration) -> bool {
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
        assert!(!usual.is_outlasted(300 * ms));
        assert!(usual.is_outlasted(500 * ms));
    }
}
