//! Counts each call once, by its method and the status that its caller got. The dispatcher uses
//! this for all calls except health checks.
//!
//! The entry counters cannot give the calls' success rate: a call may have many entries, and a
//! batch may commit after its callers have left.

use std::sync::{Arc, OnceLock};

use ferry_base::telemetry::{names, opts};
use ferry_wire::frame::STATUS_NAMES;
use prometheus::{IntCounter, IntCounterVec};
use tonic::Code;

use super::metrics::Metrics;

/// The pseudo-code for a response without a gRPC status. Its label is `none`.
pub(crate) const NO_STATUS: usize = STATUS_NAMES.len();

impl Metrics {
    /// Registers the counter of all calls.
    ///
    /// # Errors
    /// If this registry already has it.
    pub fn calls(&self) -> prometheus::Result<IntCounterVec> {
        self.keep(IntCounterVec::new(opts(names::CALLS), &["method", "code"])?)
    }
}

/// The codes whose series are created at zero, because `rate()` misses the value with which a
/// series first appears.
const OUTAGE_CODES: [Code; 4] = [
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::Unavailable,
];

/// The call counters of one method. A code outside [`OUTAGE_CODES`] gets its series on first use.
#[derive(Debug)]
pub(crate) struct CallCounters {
    family: IntCounterVec,
    method: String,
    by_code: [OnceLock<IntCounter>; NO_STATUS + 1],
}

impl CallCounters {
    pub(crate) fn new(family: &IntCounterVec, method: &str) -> Self {
        let counters = Self {
            family: family.clone(),
            method: method.to_owned(),
            by_code: Default::default(),
        };
        for code in OUTAGE_CODES {
            counters.counter(code as usize);
        }
        counters
    }

    fn counter(&self, code: usize) -> &IntCounter {
        self.by_code[code.min(NO_STATUS)].get_or_init(|| {
            let name = STATUS_NAMES
                .get(code)
                .unwrap_or(&"none")
                .to_ascii_lowercase();
            self.family
                .with_label_values(&[self.method.as_str(), name.as_str()])
        })
    }
}

/// Counts one call. If this is dropped before [`end`](Self::end), the caller has left, and the call
/// counts as CANCELLED.
#[derive(Debug, Default)]
pub(crate) struct CallCount(Option<Arc<CallCounters>>);

impl CallCount {
    pub(crate) const fn new(counters: Option<Arc<CallCounters>>) -> Self {
        Self(counters)
    }

    /// Counts the call under `code`. Later calls of this function do nothing.
    #[inline]
    pub(crate) fn end(&mut self, code: usize) {
        if let Some(counters) = self.0.take() {
            counters.counter(code).inc();
        }
    }
}

impl Drop for CallCount {
    fn drop(&mut self) {
        self.end(Code::Cancelled as usize);
    }
}
