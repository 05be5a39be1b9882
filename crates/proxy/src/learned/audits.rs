//! When the next audit of a method is due.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// One call in this number is audited.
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

    /// Counts `calls`. If this returns `true`, no other audit is due before [`Self::end`].
    pub(crate) fn begin(&self, calls: usize) -> bool {
        let calls = calls as i64;
        self.is_audited
            && self.calls_left.fetch_sub(calls, Relaxed) <= calls
            && self.calls_left.swap(i64::MAX, Relaxed) <= 0
    }

    /// If it `has_differed`, the next batch shows whether other partitions agree.
    pub(crate) fn end(&self, has_differed: bool) {
        let calls = if has_differed { 0 } else { AUDIT_EVERY };
        self.calls_left.store(calls, Relaxed);
    }
}
