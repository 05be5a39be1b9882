//! Decides when the default rule sends a scout: a single call right behind a batch. `caution.rs`
//! passes the decision to the scheduler, and `entry_cost.rs` evaluates the replies. PURE (no clock,
//! IO or async).

use std::time::Duration;

use super::{Little, Phase, SLOW};

/// Delay of a scout for each call in its batch, as a fraction of the least latency. It applies at a
/// slow upstream that may be serial. If the scout overtook the batch while the server was still
/// preparing that batch, entries would seem costly.
const SCOUT_GAP_OF_LEAST: f64 = 0.005;
/// The first scouts also follow single calls, to detect parallel workers, if the least latency
/// exceeds this many seconds.
const EARLY_MIN_LEAST: f64 = 0.03;
/// The first scouts follow single calls only while the latest latency is below this multiple of the
/// least latency.
const EARLY_OF_LEAST: f64 = 2.5;
/// Fraction of the timeout above which calls are expected to fail if their latency doubles, as it
/// would if a whole fleet sent scouts.
const DOUBLED_FAILS_OF_TIMEOUT: f64 = 0.26;

impl Little {
    pub(super) fn may_scout(&self) -> bool {
        self.tuning.scouts
            && (!self.claims.has_free_entries() || self.doubts_profile())
            && self.narrowing.width().is_none()
            && self.bounds.max() > 1.0
            && self.phase != Phase::Cold
    }

    /// Returns the minimum number of entries in a batch that gets a scout, or `None` if no scout is
    /// to be sent.
    pub(super) fn scout_from(&self) -> Option<u32> {
        if !self.may_scout() {
            return None;
        }
        let is_free = self.claims.has_free_entries();
        let may_be_scatter = self.latency.least().is_some_and(|least| {
            let most =
                (EARLY_OF_LEAST * least).min(DOUBLED_FAILS_OF_TIMEOUT * self.timeout.seconds());
            least > EARLY_MIN_LEAST && self.latency.last() < most
        });
        if may_be_scatter
            && !is_free
            && !self.latency.is_parallel()
            && self.entry_cost.has_early_scout()
        {
            return Some(1);
        }
        // Scouts are risky if other proxies may have filled the queue of a single worker: a whole
        // fleet's scouts would double that queue. But once a batch has timed out, costly entries
        // are the likelier cause of the latency.
        //
        // Flat replies, which show no queue, also lift the risk. The first reply is always flat, so
        // require two if a doubled queue would make calls fail.
        let flat_replies = 1 + u32::from(self.may_be_crowded(DOUBLED_FAILS_OF_TIMEOUT));
        let is_flat = self.tuning.trusts_flat && self.latency.flat() >= flat_replies;
        let is_risky = self.may_be_crowded(self.tuning.risky_of_timeout)
            && !self.growth.has_timed_out()
            && !is_flat;
        self.entry_cost.scout_from(is_risky)
    }

    /// Returns the delay between a batch and its scout, for each call in the batch.
    pub(super) fn scout_gap(&self) -> Duration {
        match self.latency.least() {
            Some(least) if least > SLOW && !self.latency.is_parallel() => {
                Duration::from_secs_f64(SCOUT_GAP_OF_LEAST * least)
            }
            _ => Duration::ZERO,
        }
    }
}
