//! The limit algorithm `aimd`: additive increase, multiplicative decrease. PURE.
//!
//! This follows Netflix's concurrency-limits. Each reply adds 1 to the limit, if at least half of
//! the limit is in use. A *drop* (a timeout, or an exhausted or unavailable upstream) or a reply
//! slower than five seconds multiplies it by 0.9. For example, a success raises 20 to 21, and a
//! drop then lowers that to 18.
//!
//! The algorithm needs drops to find a limit. If the upstream queues requests instead of rejecting
//! them, the limit climbs until replies take five seconds.

use std::time::Duration;

use super::rule::{Bounds, PUBLISHED_FIRST, Rule, Sample};

/// The factor by which a drop multiplies the limit.
const BACK_OFF: f64 = 0.9;
/// A reply that takes longer than this counts as a drop.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Raises the limit by one for a reply, and cuts it by a tenth for a drop.
#[derive(Debug)]
pub(super) struct Aimd {
    bounds: Bounds,
    limit: f64,
}

impl Aimd {
    pub(super) fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            limit: bounds.clamp(PUBLISHED_FIRST),
        }
    }
}

impl Rule for Aimd {
    fn learn(&mut self, sample: &Sample) {
        if sample.outcome.is_drop() || sample.rtt() > TIMEOUT {
            self.limit = self.bounds.clamp((self.limit * BACK_OFF).floor());
        } else if f64::from(sample.in_flight) * 2.0 >= self.limit {
            self.limit = self.bounds.clamp(self.limit + 1.0);
        }
    }

    fn limit(&self) -> f64 {
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Outcome, rule::tests::sample},
        *,
    };

    const RTT: Duration = Duration::from_millis(10);

    #[test]
    fn it_rises_by_one_while_it_is_used_and_falls_by_a_tenth_for_a_drop() {
        let mut aimd = Aimd::new(1, 256);
        aimd.learn(&sample(RTT, 10, Outcome::Success));
        assert_eq!(aimd.limit(), 21.0);
        aimd.learn(&sample(RTT, 10, Outcome::Success));
        assert_eq!(aimd.limit(), 21.0, "less than half is used");
        aimd.learn(&sample(RTT, 21, Outcome::Exhausted));
        assert_eq!(aimd.limit(), 18.0);
        aimd.learn(&sample(RTT * 1_000, 18, Outcome::Success));
        assert_eq!(aimd.limit(), 16.0, "ten seconds are a drop too");
    }
}
