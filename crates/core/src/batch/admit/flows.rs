//! What each flow holds of the queue, so that a flood of one is no reason to refuse another.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::batch::weight::Amount;

/// Whose turn a partition's batches take, and how urgent they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) flow: u8,
    pub(crate) priority: u8,
}

impl Share {
    /// A flow of calls at one priority is not the same as at another.
    pub(crate) const fn new(flow: u8, priority: u8) -> Self {
        let flow = flow.wrapping_add(priority);
        Self { flow, priority }
    }
}

/// How many flows there are.
pub(crate) const FLOWS: usize = 1 << u8::BITS;

#[derive(Debug, Default)]
struct Held {
    batches: AtomicU64,
    bytes: AtomicU64,
}

/// Flow 0, the default, holds what the others do not, and so costs nothing to count.
#[derive(Debug)]
pub(crate) struct Flows {
    /// By flow; the first is the sum of the others.
    held: [Held; FLOWS],
    /// How many of the others hold anything. Threads may count a flow out before it is counted in.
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

    /// What `flow` holds of these `batches` and `bytes`, times the number of flows that wait: the
    /// queue as it would be if all held as much.
    #[inline]
    pub(crate) fn as_if_all(&self, flow: u8, (batches, bytes): (u64, u64)) -> (u64, u64) {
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
