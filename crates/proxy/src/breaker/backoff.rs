//! The back-off of one partition, identity or method, under one [`Schedule`]. The ledger owns the
//! back-offs, and passes events to them. PURE (no clock, IO or async).
//!
//! Each harmful batch is a *strike*, and adds its cost in upstream calls to a *debt*. Enough
//! strikes suspend merging. A *relapse* is a suspension that begins soon after the previous one,
//! and lasts twice as long. Under `Schedule::Brief`, the calls that later batches save pay off the
//! debt, which also clears the strikes.
//!
//! For example, three batches of a partition each take 5 more upstream calls than forwarding would
//! have. The third suspends merging for 2 s, and leaves a debt of 5. If later batches save 5 calls,
//! the debt is cleared. If instead another batch does harm within 2 s of the suspension's end,
//! merging is suspended for 4 s.
//!
//! The *parts* of a method are its identities, and the parts of an identity are its partitions.

use std::time::{Duration, Instant};

use super::{
    backlog::Overload,
    event::{Answer, COST_OF_FAILURE, Event, Harm},
    evidence::{Evidence, Level},
    suspension::Suspension,
    terms::{Exit, Reach, Schedule, Trigger},
};

/// Under `Reach::Widening`, an identity or a method is suspended only if this many of its parts
/// have had strikes.
const AGREEING: usize = 3;
/// Under `Reach::Widening`, an identity or a method is suspended only if its debt is this old. Any
/// of its shared batches that saves calls clears that debt, so none has done so for this long.
const UNDISPUTED: Duration = Duration::from_secs(2);
/// How long strikes are ignored after overload has ended a suspension. Otherwise merging would be
/// suspended again at once, while the upstream is still overloaded.
const RESPITE: Duration = Duration::from_secs(30);
/// The least time that a suspension lasts before a reconnection ends it early, for another trial of
/// a stub.
const BETWEEN_TRIALS: Duration = Duration::from_secs(30);
/// Overload ends the suspension for a stub or a denied identity after `1 / OVERLOADED_SHARE` of its
/// length, or after `BETWEEN_TRIALS` if that is shorter. The trial risks one call, while many are
/// being shed.
const OVERLOADED_SHARE: u32 = 60;
/// The time until a stub's next trial if unbatched calls get UNIMPLEMENTED too. The trial can then
/// fail only a call that would fail anyway.
const DISPUTED_LENGTH: Duration = Duration::from_secs(1);

/// The state of the test that distinguishes harm by merging from an outage, in which batches fail
/// too. Merging is blamed only if an unbatched call succeeds between two failed batches. A *probe*,
/// in the breaker, is a call that is sent unchanged for this test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Unasked,
    Due,
    Succeeded(Instant),
}

/// The strikes and their cost, until they are paid off or forgotten.
#[derive(Debug)]
struct Debt {
    /// The cost that remains to be paid off, in upstream calls.
    calls: u64,
    strikes: u32,
    since: Instant,
    /// The hashes of up to `AGREEING` distinct parts that have had strikes.
    parts: Vec<u64>,
    probe: Probe,
}

#[derive(Debug)]
pub(super) struct Backoff {
    level: Level,
    schedule: Schedule,
    debt: Option<Debt>,
    /// The time of the latest strike, or the end of the suspension that it caused.
    pub(super) last: Instant,
    /// The latest suspension, which may have ended.
    latest: Option<Suspension>,
    /// The nominal length of the latest suspension, which a relapse doubles.
    length: Duration,
    respite_until: Instant,
}

impl Backoff {
    pub(super) const fn new(now: Instant, level: Level, schedule: Schedule) -> Self {
        Self {
            level,
            schedule,
            debt: None,
            last: now,
            latest: None,
            length: Duration::ZERO,
            respite_until: now,
        }
    }

    pub(super) fn suspension(&self, now: Instant) -> Option<&Suspension> {
        self.latest.as_ref().filter(|latest| latest.holds(now))
    }

    /// Returns whether there is a debt that saved calls would pay off.
    pub(super) const fn is_in_debt(&self) -> bool {
        self.schedule.is_paid_off() && self.debt.is_some()
    }

    pub(super) fn wants_probe(&self) -> bool {
        self.debt
            .as_ref()
            .is_some_and(|debt| debt.probe == Probe::Due)
    }

    /// Returns whether the latest suspension was for denied batches. That holds after the
    /// suspension has ended too, until the back-off is reset, as when the batch method serves the
    /// identity.
    pub(super) fn was_denied(&self) -> bool {
        self.latest.as_ref().map(Suspension::exit) == Some(Exit::Access)
    }

    /// Returns whether the back-off can be dropped: it has no recent debt, and a new suspension
    /// would not be a relapse.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let is_owed = self.debt.is_some() && now < self.last + self.schedule.memory();
        !is_owed && !self.would_relapse(now)
    }

    /// Returns whether a suspension that began `now` would be a relapse.
    fn would_relapse(&self, now: Instant) -> bool {
        let probation = if self.schedule.is_paid_off() {
            self.length
        } else {
            self.schedule.memory()
        };
        let is_recent = |latest: &Suspension| latest.until.is_none_or(|end| now < end + probation);
        self.latest.as_ref().is_some_and(is_recent)
    }

    const fn has_parts(&self) -> bool {
        !matches!(self.level, Level::Partition(_))
    }

    /// Records a strike for a batch of `part` that did `harm`. Returns whether it suspends merging.
    pub(super) fn strike(&mut self, now: Instant, part: u64, harm: &Harm) -> bool {
        // Ignore a batch that fails during a suspension, since it was sent before the suspension
        // began. A lasting suspension is replaced instead, to show the latest evidence.
        let is_late = self.suspension(now).is_some() && self.schedule != Schedule::Lasting;
        if is_late || now < self.respite_until {
            return false;
        }
        let is_convinced = harm.evidence.trigger.terms().strikes == 1 || self.owe(now, part, harm);
        if is_convinced {
            self.suspend(now, harm.evidence.clone());
        }
        is_convinced
    }

    /// Adds a strike to the debt, and returns whether the evidence suffices for a suspension.
    /// Requests a probe if the cause needs one, and at most one strike is missing.
    fn owe(&mut self, now: Instant, part: u64, harm: &Harm) -> bool {
        let terms = harm.evidence.trigger.terms();
        let has_parts = self.has_parts();
        self.last = now;
        let debt = self.debt.get_or_insert(Debt {
            calls: 0,
            strikes: 0,
            since: now,
            parts: Vec::new(),
            probe: Probe::Unasked,
        });
        debt.strikes = debt.strikes.saturating_add(1);
        debt.calls = debt.calls.saturating_add(harm.cost);
        if debt.parts.len() < AGREEING && !debt.parts.contains(&part) {
            debt.parts.push(part);
        }
        let parts_agree = debt.parts.len() == AGREEING && now >= debt.since + UNDISPUTED;
        let has_strikes = debt.strikes >= terms.strikes;
        let is_complete = match (terms.reach, terms.exit, debt.probe) {
            (Reach::Widening, ..) if has_parts && !parts_agree => false,
            // The ledger strikes the method only after another partition has had a strike.
            (Reach::Spreading, ..) if has_parts => true,
            (_, Exit::Outage, Probe::Succeeded(at)) => has_strikes && at <= harm.sent,
            (_, Exit::Outage, _) => {
                if debt.strikes >= terms.strikes - 1 {
                    debt.probe = Probe::Due;
                }
                false
            }
            _ => has_strikes,
        };
        if is_complete {
            // Keep the strikes, so that the next harmful batch suspends merging again, unless saved
            // calls have paid for this batch by then.
            debt.calls = harm.cost;
        }
        is_complete
    }

    fn suspend(&mut self, now: Instant, evidence: Evidence) {
        let mut until = None;
        if let Some(lengths) = self.schedule.lengths() {
            self.length = if self.would_relapse(now) {
                (2 * self.length).min(*lengths.end())
            } else {
                *lengths.start()
            };
            self.last = now + self.length;
            until = Some(self.last);
        }
        self.latest = Some(Suspension::new(evidence, until));
    }

    /// Applies an `event` other than `Event::Harm`.
    pub(super) fn on(&mut self, now: Instant, event: &Event) {
        // A batch that completes during a suspension was sent before it, and pays nothing off.
        let may_pay = self.is_in_debt() && self.suspension(now).is_none();
        match *event {
            Event::Single(answer) => self.on_single(now, answer),
            Event::Permitted if self.schedule == Trigger::Denied.terms().schedule => {
                self.forget(now)
            }
            Event::Reconnected if self.exit(now) == Some(Exit::Change) => {
                self.end_after(now, BETWEEN_TRIALS);
            }
            Event::Probing if self.wants_probe() => self.set_probe(Probe::Unasked),
            Event::Saved(_) if may_pay && self.has_parts() => self.debt = None,
            Event::Saved(calls) if may_pay => {
                self.set_probe(Probe::Unasked);
                self.pay(calls);
            }
            Event::Agreed if may_pay => self.pay(COST_OF_FAILURE),
            _ => {}
        }
    }

    fn on_single(&mut self, now: Instant, answer: Answer) {
        if let Some(latest) = &mut self.latest {
            if latest.is_refuted_by(now, answer) {
                return self.forget(now);
            }
            if latest.holds(now) {
                if latest.is_disputed_by(answer) {
                    self.last = self.last.min(now + DISPUTED_LENGTH);
                    latest.until = Some(self.last);
                }
                let is_in_second_half = self.last <= now + self.length / 2;
                if is_in_second_half && latest.renew(now + self.length) {
                    self.last = now + self.length;
                }
                return;
            }
        }
        match self.debt.as_ref().map(|debt| debt.probe) {
            _ if answer != Answer::Ok => self.set_probe(Probe::Unasked),
            Some(Probe::Unasked | Probe::Due) => self.set_probe(Probe::Succeeded(now)),
            Some(Probe::Succeeded(_)) | None => {}
        }
    }

    /// Ends the suspension early if its `Exit` allows that under this `overload`.
    pub(super) fn on_overload(&mut self, now: Instant, overload: Overload) {
        match (self.exit(now), overload) {
            (Some(Exit::Overload), _) => {
                self.latest = None;
                self.last = now;
                self.respite_until = now + RESPITE;
            }
            // If an identity may not call the batch method, each trial fails a call, so brief
            // overload is not enough.
            (Some(Exit::Change), _) | (Some(Exit::Access), Overload::Lasting) => {
                self.end_after(now, BETWEEN_TRIALS.min(self.length / OVERLOADED_SHARE));
            }
            _ => {}
        }
    }

    /// Returns the early-exit condition of the suspension in force at `now`, if there is one.
    fn exit(&self, now: Instant) -> Option<Exit> {
        self.suspension(now).map(Suspension::exit)
    }

    /// Ends the suspension if it has lasted for at least `least`. A relapse still doubles its full
    /// length.
    fn end_after(&mut self, now: Instant, least: Duration) {
        if now + self.length >= self.last + least
            && let Some(latest) = &mut self.latest
        {
            latest.until = Some(now);
            self.last = now;
        }
    }

    fn set_probe(&mut self, probe: Probe) {
        if let Some(debt) = &mut self.debt {
            debt.probe = probe;
        }
    }

    fn pay(&mut self, calls: u64) {
        match &mut self.debt {
            Some(debt) if debt.calls > calls => debt.calls -= calls,
            _ => self.debt = None,
        }
    }

    fn forget(&mut self, now: Instant) {
        *self = Self::new(now, self.level, self.schedule);
    }
}
