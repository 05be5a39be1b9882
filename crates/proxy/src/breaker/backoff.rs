//! The back-off of one partition, identity or method, under one schedule. PURE.
//!
//! A harmful batch is a strike, and runs up a debt. Enough strikes suspend merging, and a relapse
//! doubles the suspension. Where the schedule allows it, the calls that later batches save pay the
//! debt off, and the strikes with it.

use std::time::{Duration, Instant};

use super::{
    backlog::Overload,
    event::{Answer, COST_OF_FAILURE, Event, Harm},
    evidence::{Evidence, Level},
    suspension::Suspension,
    terms::{Exit, Reach, Schedule, Trigger},
};

/// A suspension widens only if this many parts of an identity or a method agree, and none of its shared
/// batches has been answered for this long.
const AGREEING: usize = 3;
const UNDISPUTED: Duration = Duration::from_secs(2);
/// How long strikes do not count after overload has ended a suspension. Otherwise an overloaded
/// upstream would lose its batches again at once.
const RESPITE: Duration = Duration::from_secs(30);
/// The least time between two trials of a stub, or of a batch method that denies an identity.
const BETWEEN_TRIALS: Duration = Duration::from_secs(30);
/// Under overload it is at most one part in this number of the suspension. A trial then risks one call, while many are shed.
const OVERLOADED_SHARE: u32 = 60;
/// The time until a stub's next trial if single calls get UNIMPLEMENTED too. A trial then fails
/// only a call that would fail anyway.
const DISPUTED_LENGTH: Duration = Duration::from_secs(1);

/// Batches also fail in an outage. Only a single call that succeeds between two of them blames merging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Unasked,
    Due,
    Succeeded(Instant),
}

/// The harmful batches that have not been made up for.
#[derive(Debug)]
struct Debt {
    /// In upstream calls.
    calls: u64,
    strikes: u32,
    since: Instant,
    /// The partitions or identities that they belong to.
    parts: Vec<u64>,
    probe: Probe,
}

#[derive(Debug)]
pub(super) struct Backoff {
    level: Level,
    schedule: Schedule,
    debt: Option<Debt>,
    /// The latest strike, or the end of the suspension after it.
    pub(super) last: Instant,
    /// The latest suspension, which may have ended, and its length.
    latest: Option<Suspension>,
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

    /// Whether it has a debt that saved calls would pay off.
    pub(super) const fn is_in_debt(&self) -> bool {
        self.schedule.is_paid_off() && self.debt.is_some()
    }

    pub(super) fn wants_probe(&self) -> bool {
        self.debt
            .as_ref()
            .is_some_and(|debt| debt.probe == Probe::Due)
    }

    /// Whether its latest suspension was for denied batches, and none has been served since.
    pub(super) fn was_denied(&self) -> bool {
        self.latest.as_ref().map(Suspension::exit) == Some(Exit::Access)
    }

    /// Whether it has nothing left to remember.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let is_owed = self.debt.is_some() && now < self.last + self.schedule.memory();
        !is_owed && !self.would_relapse(now)
    }

    /// Whether a suspension that began now would be twice as long as the latest.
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

    /// Counts the `harm` of a batch of this `part`. Returns whether that suspends merging.
    pub(super) fn strike(&mut self, now: Instant, part: u64, harm: &Harm) -> bool {
        // Such a batch left before the suspension. A lasting one shows the latest evidence.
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

    /// Adds to the debt. Returns whether the evidence is complete. If it lacks only a probe, one becomes due.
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
            // Another partition has had the first strike.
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
            // The next harmful batch is enough, unless merging has paid for this one.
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

    /// Books an `event` of its calls that is no harm.
    pub(super) fn on(&mut self, now: Instant, event: &Event) {
        // Batches that end during a suspension left before it.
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

    /// The upstream cannot carry single calls.
    pub(super) fn on_overload(&mut self, now: Instant, overload: Overload) {
        match (self.exit(now), overload) {
            (Some(Exit::Overload), _) => {
                self.latest = None;
                self.last = now;
                self.respite_until = now + RESPITE;
            }
            // A role that lacks the batch method loses a call with each trial, so a burst is not enough.
            (Some(Exit::Change), _) | (Some(Exit::Access), Overload::Lasting) => {
                self.end_after(now, BETWEEN_TRIALS.min(self.length / OVERLOADED_SHARE));
            }
            _ => {}
        }
    }

    /// What else than time ends the suspension that holds `now`.
    fn exit(&self, now: Instant) -> Option<Exit> {
        self.suspension(now).map(Suspension::exit)
    }

    /// Ends the suspension if it has lasted for `least`. A relapse still doubles it.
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
