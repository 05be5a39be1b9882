//! Counts a method's calls to decide when its next audit is due. `pipeline/audit.rs` runs the
//! audits.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// The number of calls from the end of one audit to the start of the next.
const AUDIT_EVERY: i64 = 100;

#[derive(Debug)]
pub(crate) struct AuditSchedule {
    is_audited: bool,
    calls_left: AtomicI64,
}

impl AuditSchedule {
    pub(super) const fn new(is_audited: bool) -> Self {
        Self {
            is_audited,
            calls_left: AtomicI64::new(0),
        }
    }

    /// Counts `calls`, and returns whether an audit is due. After `true`, the caller must call
    /// [`Self::end`], and no other audit is due until then.
    pub(crate) fn begin(&self, calls: usize) -> bool {
        let calls = calls as i64;
        self.is_audited
            && self.calls_left.fetch_sub(calls, Relaxed) <= calls
            && self.calls_left.swap(i64::MAX, Relaxed) <= 0
    }

    /// Ends an audit. If it found a difference, the next one is due at once, to show whether other
    /// partitions are affected too.
    pub(crate) fn end(&self, has_differed: bool) {
        let calls = if has_differed { 0 } else { AUDIT_EVERY };
        self.calls_left.store(calls, Relaxed);
    }
}
