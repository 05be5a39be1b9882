//! Counts the calls that failed because the limit held them back, whether they were never sent or
//! sent too late. The proxy collects the counts with `Queue::take_unsent`, for its warnings.

use std::{
    ops::AddAssign,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use super::late::ReplyTime;

/// The numbers of calls that ended while they waited for a permit or for the pace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unsent {
    /// Calls that were rejected.
    pub shed: u64,
    /// Calls whose deadline passed.
    pub expired: u64,
    /// Calls whose caller left.
    pub cancelled: u64,
}

impl AddAssign for Unsent {
    fn add_assign(&mut self, more: Self) {
        self.shed += more.shed;
        self.expired += more.expired;
        self.cancelled += more.cancelled;
    }
}

/// The calls of one kind that failed because the limit held them back.
#[derive(Debug)]
pub struct UnsentOfKind {
    /// The kind's name.
    pub name: String,
    /// The kind's number in the limiter.
    pub number: u64,
    /// The limiter's class of the latest call that was dropped from a window or sent too late.
    pub class: usize,
    /// The calls that ended unsent since the counts were last taken.
    pub calls: Unsent,
    late: u64,
}

impl UnsentOfKind {
    /// Returns the number of calls that were sent too late to be answered in time. They are not
    /// included in `calls`, and the upstream may have applied them.
    #[must_use]
    pub const fn late(&self) -> u64 {
        self.late
    }
}

#[derive(Debug, Default)]
pub(crate) struct UnsentCounter {
    shed: AtomicU64,
    expired: AtomicU64,
    cancelled: AtomicU64,
    late: AtomicU64,
    class: AtomicUsize,
    pub(crate) reply_time: ReplyTime,
}

impl UnsentCounter {
    pub(crate) fn on_shed_on_arrival(&self) {
        self.shed.fetch_add(1, Relaxed);
    }

    pub(crate) fn add(&self, class: usize, calls: Unsent) {
        if calls == Unsent::default() {
            return;
        }
        self.class.store(class, Relaxed);
        self.shed.fetch_add(calls.shed, Relaxed);
        self.expired.fetch_add(calls.expired, Relaxed);
        self.cancelled.fetch_add(calls.cancelled, Relaxed);
    }

    pub(crate) fn add_late(&self, class: usize, calls: u64) {
        if calls > 0 {
            self.class.store(class, Relaxed);
            self.late.fetch_add(calls, Relaxed);
        }
    }

    /// Resets the counts, and returns them unless all are zero.
    pub(super) fn take(&self, name: &str, number: u64) -> Option<UnsentOfKind> {
        let calls = Unsent {
            shed: self.shed.swap(0, Relaxed),
            expired: self.expired.swap(0, Relaxed),
            cancelled: self.cancelled.swap(0, Relaxed),
        };
        let late = self.late.swap(0, Relaxed);
        (calls != Unsent::default() || late > 0).then(|| UnsentOfKind {
            name: name.to_owned(),
            number,
            class: self.class.load(Relaxed),
            calls,
            late,
        })
    }
}
