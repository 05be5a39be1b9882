//! Computes the default rule's *target latency*: how slow replies may become before the limit stops
//! rising. PURE (no clock, IO or async).
//!
//! The *common target* depends only on the callers' timeout. A quick upstream gets a lower target,
//! and a slow one gets a higher target. For example, with a timeout of 1 s the common target is 80
//! ms. If a call takes 10 ms without a queue, the target is 3 × 10 + 30 = 60 ms. If it takes 150
//! ms, the target is 300 ms, so that one request can wait for each worker.

use super::Little;

/// The common target latency, as a fraction of the callers' timeout.
const TARGET_OF_TIMEOUT: f64 = 0.08;
/// Cap on the common target latency, in seconds.
const MAX_TARGET: f64 = 0.25;
/// Cap on the target in front of a quick upstream, as a multiple of the unloaded latency.
/// `TARGET_SLACK` is added. The cap spares the upstream's other clients a long queue.
const TARGET_OF_UNLOADED: f64 = 3.0;
/// Slack added to the cap that `TARGET_OF_UNLOADED` puts on the target, in seconds.
const TARGET_SLACK: f64 = 0.03;
/// Cap on the higher target that a slow upstream gets, as a fraction of the timeout.
/// `MIN_TARGET_OF_LEAST` may raise the cap. The brake and the caution also use this fraction as
/// their threshold for replies near the deadline.
pub(super) const MAX_TARGET_OF_TIMEOUT: f64 = 0.4;
/// Lower bound of the cap on a slow upstream's target, as a multiple of the least latency. It
/// applies where `MAX_TARGET_OF_TIMEOUT` would allow less.
const MIN_TARGET_OF_LEAST: f64 = 1.3;

impl Little {
    pub(super) fn common_target(&self) -> f64 {
        (TARGET_OF_TIMEOUT * self.timeout.seconds()).min(MAX_TARGET)
    }

    /// Returns the target latency, in seconds, for a batch that takes `unloaded` without a queue.
    /// Proxies with similar calls get about the same target, and so about equal shares of the
    /// upstream.
    pub(super) fn target(&self, unloaded: f64) -> f64 {
        if !self.tuning.has_target {
            return f64::MAX;
        }
        let Some(least) = self.latency.least() else {
            return 2.0 * unloaded;
        };
        let modest = self
            .common_target()
            .min(TARGET_OF_UNLOADED * unloaded + TARGET_SLACK);
        // One waiting request for each worker keeps a slow upstream busy.
        let one_call = self.latency.unloaded().unwrap_or(least).min(unloaded);
        // An overloaded core that answers all requests together also looks parallel. So under
        // congestion, require a measured entry cost: a scout cannot overtake its batch at such a
        // core.
        if self.has_spare_workers() && (!self.is_congested() || self.per_entry() > 0.0) {
            return modest.max(unloaded + one_call);
        }
        // Without spare workers, the variation in `unloaded` may really be other proxies' queue.
        // Cap the target, so that it does not bring replies close to their deadlines.
        let busy = MIN_TARGET_OF_LEAST * least + unloaded - one_call;
        let in_time = (MAX_TARGET_OF_TIMEOUT * self.timeout.seconds()).max(busy);
        modest.max(in_time.min(unloaded + one_call))
    }
}
