//! Counts how much of the queue each flow occupies, so that admission (`queue.rs`) does not shed
//! one flow's calls because another flow floods the queue.
//!
//! A *flow* is a group of partitions that share one turn at the permits, as in stochastic fair
//! queueing. `Scheduling::flow` assigns partitions to flows.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::batch::weight::Amount;

/// The flow and the priority of a partition's batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) flow: u8,
    pub(crate) priority: u8,
}

impl Share {
    /// Offsets `flow` by `priority`, so that one caller's calls at different priorities belong to
    /// different flows.
    pub(crate) const fn new(flow: u8, priority: u8) -> Self {
        let flow = flow.wrapping_add(priority);
        Self { flow, priority }
    }
}

/// The number of flows.
pub(crate) const FLOWS: usize = 1 << u8::BITS;

#[derive(Debug, Default)]
struct Held {
    batches: AtomicU64,
    bytes: AtomicU64,
}

/// The queued batches and bytes of each flow. Flow 0, the default, needs no counting: its share is
/// the queue's total minus all other flows.
#[derive(Debug)]
pub(crate) struct Flows {
    /// Indexed by flow, except that index 0 holds the sum of all other flows.
    held: [Held; FLOWS],
    /// The number of flows other than 0 that have bytes queued. Signed, because one thread's
    /// decrement may overtake another thread's increment.
    active: AtomicI64,
}

impl Default for Flows {
    fn default() -> Self {
        Self {
            held: std::array::from_fn(|_| Held::default()),
            active: AtomicI64::new(0),
        }
    }
}

impl Flows {
    #[inline]
    pub(crate) fn add(&self, amount: Amount) {
        if amount.flow == 0 {
            return;
        }
        let (sum, own) = (&self.held[0], &self.held[usize::from(amount.flow)]);
        sum.batches.fetch_add(amount.batches, Relaxed);
        sum.bytes.fetch_add(amount.bytes, Relaxed);
        own.batches.fetch_add(amount.batches, Relaxed);
        if amount.bytes > 0 && own.bytes.fetch_add(amount.bytes, Relaxed) == 0 {
            self.active.fetch_add(1, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn remove(&self, amount: Amount) {
        if amount.flow == 0 {
            return;
        }
        let (sum, own) = (&self.held[0], &self.held[usize::from(amount.flow)]);
        sum.batches.fetch_sub(amount.batches, Relaxed);
        sum.bytes.fetch_sub(amount.bytes, Relaxed);
        own.batches.fetch_sub(amount.batches, Relaxed);
        if amount.bytes > 0 && own.bytes.fetch_sub(amount.bytes, Relaxed) == amount.bytes {
            self.active.fetch_sub(1, Relaxed);
        }
    }

    /// Returns the batches and bytes that would be queued if every active flow held as much as
    /// `flow` does. `batches` and `bytes` are the totals from which flow 0's share is derived.
    /// Admission passes the bytes of only one kind, whereas the flows' counts cover all kinds.
    ///
    /// For example, if one flow holds 90 bytes and another holds 10, the first gets 180 and the
    /// second 20.
    #[inline]
    pub(crate) fn scaled_to_all_flows(&self, flow: u8, (batches, bytes): (u64, u64)) -> (u64, u64) {
        let others = u64::try_from(self.active.load(Relaxed)).unwrap_or(0);
        if flow == 0 && others == 0 {
            return (batches, bytes);
        }
        let held = |flow: u8| {
            let held = &self.held[usize::from(flow)];
            (held.batches.load(Relaxed), held.bytes.load(Relaxed))
        };
        let sum = held(0);
        let rest = (batches.saturating_sub(sum.0), bytes.saturating_sub(sum.1));
        let own = if flow == 0 { rest } else { held(flow) };
        let flows = others + u64::from(rest.1 > 0);
        (own.0.saturating_mul(flows), own.1.saturating_mul(flows))
    }
}
