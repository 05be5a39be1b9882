//! Whether a window serves its newest calls first. PURE.
//!
//! Under lasting overload, a FIFO queue makes every call wait for as long as it may, and sheds just
//! as many. So the order turns (adaptive LIFO). But that would starve callers in a closed loop, all
//! of whom could be served in order. They look the same from here, so FIFO is tried again.

use std::time::{Duration, Instant};

/// Overload lasts if, for this number of waits in a row, a call is shed for every `SERVED_PER_SHED` that are served.
/// A closed loop sheds that many only while it recovers from a stall.
const PERIODS: u32 = 2;
const SERVED_PER_SHED: usize = 2;
/// LIFO lasts a multiple of the time that FIFO did before it, up to a multiple of the wait
/// after which calls are shed.
const TIMES_FIFO: u32 = 4;
const MAX_WAITS: u32 = 12;

/// The time from a call that is shed until the calls that waited with it have left.
#[derive(Clone, Copy, Debug)]
struct Period {
    since: Instant,
    /// How long that call had waited.
    wait: Duration,
    shed: usize,
    served: usize,
}

/// The history of a queue since it was last empty.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    /// When FIFO began, or will begin again.
    fifo_from: Option<Instant>,
    period: Option<Period>,
    /// Overloaded periods in a row.
    periods: u32,
}

impl Overload {
    /// This number of `calls` is shed after this `wait`.
    pub(crate) fn shed(&mut self, now: Instant, wait: Duration, calls: usize) {
        if self.fifo_from.is_some_and(|from| now < from) {
            return;
        }
        let period = self.period.get_or_insert(Period {
            since: now,
            wait,
            shed: 0,
            served: 0,
        });
        period.shed += calls;
    }

    /// Whether the last period was overloaded.
    pub(crate) fn is_lasting(&self, now: Instant) -> bool {
        self.periods > 0 || self.fifo_from.is_some_and(|from| now < from)
    }

    pub(crate) const fn served(&mut self, calls: usize) {
        if let Some(period) = &mut self.period {
            period.served += calls;
        }
    }

    /// A batch leaves. Returns whether it takes the newest calls.
    pub(crate) fn serves_newest(&mut self, now: Instant) -> bool {
        let fifo_from = self.fifo_from.get_or_insert(now);
        if let Some(period) = self
            .period
            .take_if(|period| now - period.since > period.wait)
        {
            // An upstream that stands still is not overloaded.
            let is_overloaded = (1..=period.shed * SERVED_PER_SHED).contains(&period.served);
            self.periods = if is_overloaded { self.periods + 1 } else { 0 };
            if self.periods == PERIODS {
                self.periods = 0;
                *fifo_from = now + ((now - *fifo_from) * TIMES_FIFO).min(period.wait * MAX_WAITS);
            }
        }
        now < *fifo_from
    }
}
