//! The counters of suspended calls and of audits.

use prometheus::IntCounterVec;

/// The counters of all breakers.
#[derive(Clone, Debug)]
pub struct BreakerMetrics {
    pub(crate) suspended: IntCounterVec,
    pub(crate) audits: IntCounterVec,
}

impl BreakerMetrics {
    /// Exports the series of the method with this `path` at zero, so that a first increase shows.
    pub fn start_at_zero(&self, path: &str) {
        self.suspended.with_label_values(&[path, "doubt"]);
        self.audits.with_label_values(&[path, "different"]);
    }
}
