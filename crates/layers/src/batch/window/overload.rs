//! Decides whether a window serves its newest calls first, judging by how many calls it sheds.
//! PURE.
//!
//! Under sustained overload, a FIFO queue makes every call wait as long as it may, and sheds no
//! fewer calls than LIFO does. So the window switches to LIFO (adaptive LIFO). But LIFO would
//! starve callers in a closed loop, who could all be served in order. The window cannot distinguish
//! the two loads, so it returns to FIFO after a while.
//!
//! For example, with a `max_wait` of 1 s, a window sheds a third of its calls in two periods of 1 s
//! in a row. If FIFO has run for 2.5 s by then, LIFO runs for the next 10 s.

use std::time::{Duration, Instant};

/// The number of overloaded periods in a row after which LIFO begins.
const PERIODS: u32 = 2;
/// A period is overloaded if at least one call is shed for every this many that are served. A
/// closed loop sheds that many only while it recovers from a stall.
const SERVED_PER_SHED: usize = 2;
/// LIFO lasts this multiple of the preceding time in FIFO, up to `MAX_WAITS`.
const TIMES_FIFO: u32 = 4;
/// Cap on the time in LIFO, as a multiple of the wait after which calls are shed.
const MAX_WAITS: u32 = 12;

/// A period in which shed and served calls are counted. It begins when a call is shed, and lasts
/// until the calls that were queued at that time are gone.
#[derive(Clone, Copy, Debug)]
struct Period {
    since: Instant,
    /// The wait after which calls are shed, which is also the period's length.
    wait: Duration,
    shed: usize,
    served: usize,
}

/// The overload state of a window since it was last empty.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    /// When FIFO began. A time in the future means that LIFO applies until then.
    fifo_from: Option<Instant>,
    period: Option<Period>,
    /// The number of overloaded periods in a row.
    periods: u32,
}

impl Overload {
    /// Records that `calls` were shed after waiting for `wait`. Does nothing during LIFO.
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

    /// Returns whether the last period was overloaded, or LIFO applies.
    pub(crate) fn is_lasting(&self, now: Instant) -> bool {
        self.periods > 0 || self.fifo_from.is_some_and(|from| now < from)
    }

    pub(crate) const fn served(&mut self, calls: usize) {
        if let Some(period) = &mut self.period {
            period.served += calls;
        }
    }

    /// Returns whether the batch that is being cut takes the newest calls. First ends the current
    /// period, if its time is over.
    pub(crate) fn serves_newest(&mut self, now: Instant) -> bool {
        let fifo_from = self.fifo_from.get_or_insert(now);
        if let Some(period) = self
            .period
            .take_if(|period| now - period.since > period.wait)
        {
            // If no call was served at all, the upstream has stalled, and is not overloaded.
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
