//! Detects whether the upstream keeps up with unbatched calls, from how long calls wait and how
//! many are shed. PURE (no clock, IO or async).
//!
//! A *backlog* is a noticeable wait, and *overload* is a long wait or a shed call. The ledger uses
//! them to waive or shorten suspensions.
//!
//! RESOURCE_EXHAUSTED from the upstream is not a sign of either, since it may be about another
//! tenant's quota.

use std::time::{Duration, Instant};

/// A call that has waited this long shows a backlog.
const BACKLOGGED_AFTER: Duration = Duration::from_millis(250);
/// How long a backlog is assumed to last after such a call.
const BACKLOGGED_FOR: Duration = Duration::from_secs(1);
/// A call shows overload once it has waited this long, and also for `OVERLOAD_LATENCIES` times the
/// mean latency of a batch of one. A server that is merely slow causes shorter waits.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);
const OVERLOAD_LATENCIES: u32 = 4;
/// Overload is lasting once the calls of one `Spell` have kept arriving for this long, and the
/// spell has lasted for `LASTING_WAITS`.
const LASTING_ARRIVALS: Duration = Duration::from_secs(2);
const LASTING_WAITS: Duration = Duration::from_secs(10);
/// Overload is also lasting while the share of shed calls exceeds this. From zero, that takes six
/// shed calls in a row.
const LASTING_SHED: f64 = 0.15;
/// The weight of the newest call in the share of shed calls.
const SHED_GAIN: f64 = 1.0 / 32.0;
/// The newest latency has a weight of `1 / SMOOTHING` in the mean.
const SMOOTHING: u32 = 4;

/// How badly the upstream is overloaded by unbatched calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// A call has waited long, or was shed. It may be part of a burst that the upstream will work
    /// off.
    Brief,
    /// Many calls are shed, or calls have had long waits for some time.
    Lasting,
}

/// An unbroken run of long waits: each call arrived before the previous one had left the queue.
#[derive(Clone, Copy, Debug)]
struct Spell {
    first_arrived: Instant,
    last_left: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    until: Option<Instant>,
    /// The mean latency of batches of one.
    latency: Option<Duration>,
    spell: Option<Spell>,
    /// A moving average of the share of calls that ferry has shed. Each completed
    /// batch of one counts as a call that was not shed.
    shed: f64,
}

impl Backlog {
    /// Records that a call has `waited`. Returns whether there is a backlog.
    pub(crate) fn on_wait(&mut self, now: Instant, waited: Duration) -> bool {
        if waited >= BACKLOGGED_AFTER {
            self.until = Some(now + BACKLOGGED_FOR);
        }
        self.until.is_some_and(|until| now < until)
    }

    pub(super) fn on_latency(&mut self, took: Duration) {
        let mean = self.latency.unwrap_or(took);
        self.latency = Some((mean * (SMOOTHING - 1) + took) / SMOOTHING);
        self.shed -= SHED_GAIN * self.shed;
    }

    /// Records a shed call, and returns the overload that it shows. A few shed calls show only
    /// brief overload, since their deadlines may have been short.
    pub(super) fn on_shed(&mut self) -> Overload {
        self.shed += SHED_GAIN * (1.0 - self.shed);
        if self.shed > LASTING_SHED {
            Overload::Lasting
        } else {
            Overload::Brief
        }
    }

    /// Records that a call leaves the queue after it has `waited`, and returns the overload that
    /// this shows, if any. Shedding alone would miss overload, because calls with long deadlines
    /// are shed late or never.
    pub(super) fn overload(&mut self, now: Instant, waited: Duration) -> Option<Overload> {
        if waited < OVERLOAD_WAIT.max(self.latency? * OVERLOAD_LATENCIES) {
            return None;
        }
        let arrived = now.checked_sub(waited).unwrap_or(now);
        let first_arrived = match self.spell {
            Some(spell) if arrived <= spell.last_left => spell.first_arrived,
            _ => arrived,
        };
        self.spell = Some(Spell {
            first_arrived,
            last_left: now,
        });
        if arrived >= first_arrived + LASTING_ARRIVALS && now >= first_arrived + LASTING_WAITS {
            Some(Overload::Lasting)
        } else {
            Some(Overload::Brief)
        }
    }
}
