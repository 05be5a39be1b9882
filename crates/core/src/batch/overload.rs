//! Whether a window serves its newest calls first. PURE.
//!
//! Under lasting overload, a FIFO queue makes every call wait for as long as it may, and sheds just
//! as many. So the order turns (adaptive LIFO). But that would starve callers in a closed loop, all
//! of whom could be served in order. They look the same from here, so FIFO is tried again.

use std::time::{Duration, Instant};

/// LIFO lasts so many times as long as FIFO did before it, but no longer than so many of the waits
/// after which calls are shed.
const TIMES_FIFO: u32 = 4;
const MAX_WAITS: u32 = 12;

#[derive(Clone, Copy, Debug)]
struct Shedding {
    since: Instant,
    last: Instant,
    /// How long the last call had waited.
    wait: Duration,
}

/// The history of a queue since it was last empty.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// When FIFO began, or will begin again.
    fifo_from: Option<Instant>,
    shedding: Option<Shedding>,
    served: Option<Instant>,
}

impl Overload {
    /// A call is shed after this `wait`.
    pub(super) fn shed(&mut self, now: Instant, wait: Duration) {
        // An upstream that stands still is not overloaded.
        let is_serving = self.served.is_some_and(|at| now - at < wait);
        let ongoing = self
            .shedding
            .filter(|it| is_serving && now - it.last < wait);
        self.shedding = Some(Shedding {
            since: ongoing.map_or(now, |it| it.since),
            last: now,
            wait,
        });
    }

    /// A batch leaves. Returns whether it takes the newest calls.
    pub(super) fn serves_newest(&mut self, now: Instant) -> bool {
        self.served = Some(now);
        let fifo_from = self.fifo_from.get_or_insert(now);
        if let Some(Shedding { since, last, wait }) = self.shedding
            && last - since.max(*fifo_from) > wait
        {
            *fifo_from = now + ((now - *fifo_from) * TIMES_FIFO).min(wait * MAX_WAITS);
        }
        now < *fifo_from
    }
}
