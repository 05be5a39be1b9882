//! Whether the upstream keeps up with single calls, as their waits show. PURE.

use std::time::{Duration, Instant};

/// A call that has waited this long shows a backlog. That finding holds for the second time.
const BACKLOGGED_AFTER: Duration = Duration::from_millis(250);
const BACKLOGGED_FOR: Duration = Duration::from_secs(1);
/// A call shows overload once it has waited this long, and for this many latencies of a single call.
/// A slow server alone causes shorter waits.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);
const OVERLOAD_LATENCIES: u32 = 4;
/// Overload is lasting once calls have kept arriving for the first of these times, and had such waits for the second.
const LASTING_ARRIVALS: Duration = Duration::from_secs(2);
const LASTING_WAITS: Duration = Duration::from_secs(10);
/// It is also lasting above this share of shed calls, in which the newest call has this weight.
const LASTING_SHED: f64 = 0.15;
const SHED_GAIN: f64 = 1.0 / 32.0;
/// The newest latency is one part in this number of the mean.
const SMOOTHING: u32 = 4;

/// How far the upstream is from carrying single calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// A call has waited long, or was shed. It may be part of a burst that the upstream serves in time.
    Brief,
    /// Many calls are shed, or have found a long queue for some time.
    Lasting,
}

/// Calls that have waited long, each of which arrived before the one before it had left.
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
    /// The share of the latest calls that ferry or the upstream has shed.
    shed: f64,
}

impl Backlog {
    /// Notes that a call has `waited`. Returns whether there is a backlog.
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

    /// The overload that a shed call shows. Its deadline may just have been short.
    pub(super) fn on_shed(&mut self) -> Overload {
        self.shed += SHED_GAIN * (1.0 - self.shed);
        if self.shed > LASTING_SHED {
            Overload::Lasting
        } else {
            Overload::Brief
        }
    }

    /// The overload that a call shows which leaves `now`, and has `waited`. Patient callers are shed
    /// late or never, so their wait must show it too.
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
