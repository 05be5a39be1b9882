//! The Prometheus counters for suspended merging and for audits. `Metrics::breakers` registers
//! them.

use prometheus::IntCounterVec;

/// The counters of all breakers.
#[derive(Clone, Debug)]
pub struct BreakerMetrics {
    pub(crate) suspended: IntCounterVec,
    pub(crate) audits: IntCounterVec,
}

impl BreakerMetrics {
    /// Exports the `doubt` and `different` series of the method with this `path` at zero, so that
    /// their first increase is visible to `rate()`.
    pub fn start_at_zero(&self, path: &str) {
        self.suspended.with_label_values(&[path, "doubt"]);
        self.audits.with_label_values(&[path, "different"]);
    }
}
