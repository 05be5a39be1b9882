//! The limit for calls that cannot share a batch. PURE.
//!
//! They gain nothing by waiting here, and many upstreams serve more of them the more are in flight.
//! So they pass as forwarded calls do, until their wait upstream exceeds a budget.

use super::super::rule::Sample;

/// The budget is this many seconds, or this fraction of τ if that is more …
const BUDGET: f64 = 0.05;
const OF_UNLOADED: f64 = 0.5;
/// … but at most this fraction of the callers' timeout.
const OF_PATIENCE: f64 = 0.25;
/// The weight of the newest sample in the limit.
const GAIN: f64 = 0.05;

#[derive(Debug)]
pub(super) struct Unmerged {
    limit: f64,
    most: f64,
}

impl Unmerged {
    pub(super) const fn new(most: f64) -> Self {
        Self { limit: most, most }
    }

    pub(super) const fn limit(&self) -> f64 {
        self.limit
    }

    /// The upstream reported congestion with this sample.
    pub(super) fn cut(&mut self, factor: f64, sample: &Sample) {
        self.limit = factor * self.limit.min(sample.in_flight.into());
    }

    /// Learns from a batch that takes `unloaded` seconds when nothing queues.
    pub(super) fn learn(&mut self, sample: &Sample, unloaded: f64) {
        let (rtt, in_flight) = (sample.rtt().as_secs_f64(), f64::from(sample.in_flight));
        let patience = sample.patience.map(|it| it.length().as_secs_f64());
        let budget = BUDGET.max(OF_UNLOADED * unloaded);
        let budget = budget.min(OF_PATIENCE * patience.unwrap_or(f64::INFINITY));
        // By Little's law, this many in flight would use up the budget.
        let target = (in_flight * (unloaded + budget) / rtt).min(self.most);
        if rtt > unloaded + budget {
            self.limit += GAIN * (target - self.limit);
        } else if target > self.limit {
            self.limit += (GAIN * (target - self.limit)).min(1.0);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::limit::{Outcome, rule::tests::sample};

    /// The limit in front of an upstream that serves one call every `service` seconds.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    fn settled(service: f64) -> f64 {
        let mut unmerged = Unmerged::new(256.0);
        for _ in 0..2_000 {
            let in_flight = unmerged.limit().floor();
            let rtt = Duration::from_secs_f64(in_flight * service);
            unmerged.learn(&sample(rtt, in_flight as u32, Outcome::Success), service);
        }
        unmerged.limit()
    }

    #[test]
    fn calls_pass_until_they_wait_upstream_for_the_budget() {
        assert_eq!(settled(0.000_1), 256.0);
        assert!((10.0..12.5).contains(&settled(0.005)), "{}", settled(0.005));
    }
}
