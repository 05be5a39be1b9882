//! How many batches may be in flight while nothing waits behind them, that is, while the
//! callers and not the upstream limit the load. PURE.
//!
//! A batch that took everything that waited is as large as the callers made it. One more
//! batch in flight would carry nothing more, and would only make each of them smaller. So
//! throughput shows nothing here, and what counts is the time to an answer. A batch that
//! queues upstream waits where nobody can join it, while a window that waits here goes on
//! filling. So the queue upstream is kept near nothing.
//!
//! With N batches in flight on average and the slowdown `W = Σrtt / Στ(n)`, Little's law
//! gives N/W of them at work, and `Q = N − N/W` (batches) in a queue. Let s be the time
//! between two sendings, and S the service time, with the coefficient of variation c.
//! Sendings are paced, and so have no burstiness of their own (Kingman's approximation):
//!
//! ```text
//! T(s) = s/2 + S + c²/2 · S²/(s − S)      the mean wait here, service, queue
//! dT/ds = 0  ⇒  s = S·(1 + c)  ⇒  Q = wait/s = c / (2·(1 + c))
//! ```
//!
//! That is 0.08 batches for c = 0.2 and 0.25 for c = 1: a fraction of one batch, however long
//! the network path.
//!
//! τ is learnt from batches that are alone. If the load grows while several are in flight, batches
//! become larger than any that was, and τ(n) is a guess. That is good enough to lower the limit
//! until some are alone again, but not to raise it.

use super::{super::rule::Sample, meter::Meter, unloaded::Unloaded};

/// The queue upstream to aim for, in batches.
const QUEUE: f64 = 0.25;
/// How wrong τ may be, as a part of the batches in flight.
const TOLERANCE: f64 = 0.1;
/// A round has at least this many samples.
const ROUND: u32 = 8;
/// The limit is what holds batches back if at least this share of them had to wait for a permit.
const BOUND: f64 = 0.3;
/// Every batch had to if it is this share: callers want more, and it matters less that some of
/// them wait upstream.
const ALWAYS: f64 = 0.9;
/// The slowdown from which on there is a queue although τ is a guess …
const GUESSED: f64 = 1.5;
/// … and from which on the limit falls although it hardly holds batches back. What it lets
/// through are then small batches, which take the upstream's time from others.
const QUEUES: f64 = 1.6;
/// For how many rounds to hold still after a step too far: at first, and at most. It doubles
/// each time.
const FIRST_HOLD: u32 = 8;
const MAX_HOLD: u32 = 64;
/// If τ has grown by this factor since the step, the path became longer, and the step was none too
/// far.
const LONGER: f64 = 1.5;
/// The factors by which the limit falls at most, and rises, in one round.
const MIN_STEP: f64 = 0.5;
const STEP: f64 = 1.5;

/// The limit while every batch empties its window.
#[derive(Debug)]
pub(super) struct AppLimited {
    limit: f64,
    /// There are never more batches in flight than this.
    most: f64,
    round: Option<Meter>,
    /// Whether τ was a guess for a batch of this round.
    is_guess: bool,
    /// How many more rounds to hold still, and how many it will be the next time.
    hold: u32,
    held: u32,
    /// τ in seconds when the last step went too far.
    unloaded: f64,
    has_learnt: bool,
}

impl AppLimited {
    pub(super) const fn new(limit: f64, most: f64) -> Self {
        Self {
            limit,
            most,
            round: None,
            is_guess: false,
            hold: 0,
            held: FIRST_HOLD,
            unloaded: 0.0,
            has_learnt: false,
        }
    }

    /// Whether there has been a light load.
    pub(super) const fn has_learnt(&self) -> bool {
        self.has_learnt
    }

    pub(super) const fn limit(&self, floor: f64) -> f64 {
        self.limit.max(floor)
    }

    /// τ has grown, so the steps that went too far were none.
    pub(super) const fn forget_hold(&mut self) {
        (self.hold, self.held) = (0, FIRST_HOLD);
    }

    /// What comes next does not follow what came before.
    const fn pause(&mut self) {
        (self.round, self.is_guess) = (None, false);
    }

    /// The upstream says that it has no resources left.
    pub(super) fn cut(&mut self, factor: f64) {
        self.limit = (self.limit * factor).max(1.0);
    }

    /// Learns from a batch behind which callers did not press. `unloaded` is what is known of
    /// τ(n).
    pub(super) fn learn(&mut self, sample: &Sample, unloaded: &Unloaded, floor: f64) {
        let entries = f64::from(sample.entries);
        let Some(latency) = unloaded.latency(entries).filter(|_| !unloaded.is_new()) else {
            return self.pause();
        };
        self.has_learnt = true;
        self.is_guess |= !unloaded.knows(entries);
        let round = self.round.get_or_insert_with(|| Meter::since(sample.now));
        round.add(sample, Some(latency));
        // Enough that their mean deviates by no more than the tolerance.
        let enough = (unloaded.deviation() / TOLERANCE).powi(2);
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let needed = ROUND.max(self.limit.max(enough) as u32) + 1;
        if round.samples() >= needed
            && let Some(round) = self.round.take()
        {
            self.end_round(&round, unloaded.deviation(), floor);
        }
    }

    /// One clean latency deviates by `scatter`, relative.
    fn end_round(&mut self, round: &Meter, scatter: f64, floor: f64) {
        let is_guess = std::mem::take(&mut self.is_guess);
        let Some(slowdown) = round.slowdown() else {
            return;
        };
        if is_guess && slowdown < GUESSED || round.bound() < BOUND && slowdown < QUEUES {
            return;
        }
        let unloaded = round.latency() / slowdown;
        if self.hold > 0 && unloaded > LONGER * self.unloaded {
            self.forget_hold();
        }
        let at_work = round.work_rate();
        let queue = at_work * (slowdown - 1.0);
        // An upstream that stands still now and then looks, in some rounds, as if it queued.
        let chance = match round.bound() >= ALWAYS {
            true => scatter / f64::from(round.samples()).sqrt(),
            false => 0.0,
        };
        if queue > QUEUE + (TOLERANCE + chance) * at_work {
            let part = (at_work + QUEUE) / (at_work + queue);
            self.limit = (self.limit * part.max(MIN_STEP)).max(floor).max(1.0);
            if !is_guess {
                (self.hold, self.unloaded) = (self.held, unloaded);
                self.held = (self.held * 2).min(MAX_HOLD);
            }
        } else if self.hold > 0 {
            self.hold -= 1;
        } else if !is_guess {
            let next = (STEP * self.limit).max(self.limit.floor() + 1.0);
            self.limit = next.min(self.most);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::limit::{Outcome, rule::tests::sample};

    /// The limit, from 8, after batches of 50 that take `slowdown` times as long as the batches of
    /// 5 by which τ is known.
    fn guessed(slowdown: f64) -> f64 {
        let mut unloaded = Unloaded::default();
        (0..50).for_each(|_| unloaded.learn(5.0, 0.003));
        let (mut rule, mut now) = (AppLimited::new(8.0, 256.0), Instant::now());
        for _ in 0..200 {
            let took = Duration::from_secs_f64(0.003 * slowdown);
            now += took.div_f64(rule.limit(0.0).floor());
            let sample = Sample {
                sent: now - took,
                now,
                entries: 50,
                backlog: 0,
                ..sample(took, 8, Outcome::Success)
            };
            rule.learn(&sample, &unloaded, 0.0);
        }
        rule.limit(0.0)
    }

    #[test]
    fn batches_larger_than_any_that_was_alone_lower_the_limit_if_they_queue_and_never_raise_it() {
        assert!(guessed(5.0) < 2.0, "{}", guessed(5.0));
        assert_eq!(guessed(1.0), 8.0);
    }
}
