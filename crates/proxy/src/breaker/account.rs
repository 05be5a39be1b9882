//! Whether merging pays for one partition, identity or method. PURE.
//!
//! A batch that does harm runs up a debt, and the calls that later batches save pay it off. Several
//! harmful batches within one debt suspend merging.

use std::time::{Duration, Instant};

use super::evidence::{Evidence, Trigger, Verdict};

/// So many harmful batches suspend merging. A reply in doubt contradicts the policy, so it takes fewer.
const STRIKES: u32 = 3;
const STRIKES_IN_DOUBT: u32 = 2;
/// An identity or a method is suspended only if so many of its parts agree, and none of its shared
/// batches has been answered for this long.
const AGREEING: usize = 3;
const UNDISPUTED: Duration = Duration::from_secs(2);
/// How long a suspension lasts. That doubles unless calls have merged for as long in between.
const FIRST_HOLD: Duration = Duration::from_secs(2);
const MAX_HOLD: Duration = Duration::from_secs(32);
/// A debt is forgotten after this time without a harmful batch.
const REMEMBERED: Duration = Duration::from_secs(60);
/// Merging was not why batches failed if so many single calls fail too, and at least one in so many.
const FAILED_SINGLES: u64 = 3;
/// Bisecting large batches takes more requests than single calls once one call in this number fails.
const BREAK_EVEN: u64 = 6;

/// Batches also fail in an outage. Only a single call that succeeds between two of them blames merging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Unasked,
    Due,
    Succeeded(Instant),
}

#[derive(Debug)]
pub(super) struct Suspension {
    pub(super) evidence: Evidence,
    /// `None` after wrong answers: it then lasts until an operator ends it.
    pub(super) until: Option<Instant>,
    singles: u64,
    failed_singles: u64,
}

impl Suspension {
    pub(super) const fn new(evidence: Evidence, until: Option<Instant>) -> Self {
        Self {
            evidence,
            until,
            singles: 0,
            failed_singles: 0,
        }
    }

    /// In its second half, begins another `hold` if single calls show that bisection would still not pay.
    /// A batch could show that only by overloading the upstream again.
    fn renew(&mut self, now: Instant, hold: Duration) -> bool {
        let is_renewed = self.evidence.trigger == Trigger::Bisection
            && self.until.is_some_and(|until| until <= now + hold / 2)
            && self.failed_singles * BREAK_EVEN >= self.singles;
        if is_renewed {
            self.until = Some(now + hold);
            self.singles /= 2;
            self.failed_singles /= 2;
        }
        is_renewed
    }
}

#[derive(Debug)]
pub(super) struct Account {
    /// In upstream calls.
    debt: u64,
    strikes: u32,
    /// The first harmful batch of this debt, and the latest or the end of the suspension after it.
    since: Instant,
    pub(super) last: Instant,
    /// The parts that those batches belong to; `None` for a partition, which has no parts.
    parts: Option<Vec<u64>>,
    probe: Probe,
    suspension: Option<Suspension>,
    /// When the latest suspension ends or ended, and how long it is.
    hold: Option<(Instant, Duration)>,
}

impl Account {
    pub(super) fn new(now: Instant, has_parts: bool) -> Self {
        Self {
            debt: 0,
            strikes: 0,
            since: now,
            last: now,
            parts: has_parts.then(Vec::new),
            probe: Probe::Unasked,
            suspension: None,
            hold: None,
        }
    }

    pub(super) fn suspension(&self, now: Instant) -> Option<&Suspension> {
        let holds = |suspension: &&Suspension| suspension.until.is_none_or(|until| now < until);
        self.suspension.as_ref().filter(holds)
    }

    pub(super) const fn is_in_debt(&self) -> bool {
        self.debt > 0
    }

    pub(super) fn wants_probe(&self) -> bool {
        self.probe == Probe::Due
    }

    /// A single call leaves.
    pub(super) fn on_probe(&mut self) {
        if self.wants_probe() {
            self.probe = Probe::Unasked;
        }
    }

    /// Whether it has nothing left to remember.
    pub(super) fn is_settled(&self, now: Instant) -> bool {
        let is_owed = self.is_in_debt() && now < self.last + REMEMBERED;
        !is_owed && self.recent_hold(now).is_none() && self.suspension(now).is_none()
    }

    fn recent_hold(&self, now: Instant) -> Option<Duration> {
        let (ended, hold) = self.hold?;
        (now < ended + hold).then_some(hold)
    }

    /// Books the `verdict` on a batch of this `part`. Returns whether that suspends merging.
    pub(super) fn book(&mut self, now: Instant, part: u64, verdict: &Verdict) -> bool {
        match verdict {
            Verdict::Single { has_failed } => self.on_single(now, *has_failed),
            // These batches left before the suspension.
            _ if self.suspension(now).is_some() => {}
            Verdict::Saved(_) if self.parts.is_some() => self.forgive(),
            Verdict::Saved(calls) => {
                self.probe = Probe::Unasked;
                self.pay(*calls);
            }
            Verdict::Agreed => self.pay(Verdict::HARM),
            Verdict::Lost {
                calls,
                sent,
                evidence,
            } => {
                self.strike(now, part, *calls);
                if self.is_convinced(now, *sent, evidence.trigger) {
                    // The next harmful batch is enough, unless merging has paid for this one.
                    self.debt = *calls;
                    return self.suspend(now, evidence.clone());
                }
            }
        }
        false
    }

    fn pay(&mut self, calls: u64) {
        self.debt = self.debt.saturating_sub(calls);
        if self.debt == 0 {
            self.forgive();
        }
    }

    fn forgive(&mut self) {
        self.debt = 0;
        self.strikes = 0;
        self.probe = Probe::Unasked;
        self.parts.iter_mut().for_each(Vec::clear);
    }

    fn strike(&mut self, now: Instant, part: u64, calls: u64) {
        if self.strikes == 0 {
            self.since = now;
        }
        self.last = now;
        self.strikes = self.strikes.saturating_add(1);
        self.debt = self.debt.saturating_add(calls);
        if let Some(parts) = &mut self.parts
            && parts.len() < AGREEING
            && !parts.contains(&part)
        {
            parts.push(part);
        }
    }

    /// Whether the batch that was `sent` then completes the evidence. If only a probe is lacking, one
    /// becomes due.
    fn is_convinced(&mut self, now: Instant, sent: Instant, trigger: Trigger) -> bool {
        let agree = |parts: &Vec<u64>| parts.len() == AGREEING && now >= self.since + UNDISPUTED;
        if !self.parts.as_ref().is_none_or(agree) {
            return false;
        }
        match (trigger, self.probe) {
            (Trigger::Failures, Probe::Succeeded(at)) => at <= sent && self.strikes >= STRIKES,
            (Trigger::Failures, _) => {
                if self.strikes + 1 >= STRIKES {
                    self.probe = Probe::Due;
                }
                false
            }
            (Trigger::Doubt, _) => self.strikes >= STRIKES_IN_DOUBT,
            _ => self.strikes >= STRIKES,
        }
    }

    fn on_single(&mut self, now: Instant, has_failed: bool) {
        if self.suspension(now).is_none() {
            if has_failed {
                self.probe = Probe::Unasked;
            } else if self.is_in_debt() && !matches!(self.probe, Probe::Succeeded(_)) {
                self.probe = Probe::Succeeded(now);
            }
        } else if let Some(suspension) = &mut self.suspension {
            suspension.singles += 1;
            suspension.failed_singles += u64::from(has_failed);
            let failed = suspension.failed_singles;
            if suspension.evidence.trigger == Trigger::Failures
                && failed >= FAILED_SINGLES
                && failed * FAILED_SINGLES >= suspension.singles
            {
                *self = Self::new(now, self.parts.is_some());
            } else if let Some((_, hold)) = self.hold
                && suspension.renew(now, hold)
            {
                self.hold = Some((now + hold, hold));
                self.last = now + hold;
            }
        }
    }

    /// Suspends merging for a while. Returns whether that is news.
    pub(super) fn suspend(&mut self, now: Instant, evidence: Evidence) -> bool {
        if self.suspension(now).is_some() {
            return false;
        }
        let recent = self.recent_hold(now);
        let hold = recent.map_or(FIRST_HOLD, |hold| (2 * hold).min(MAX_HOLD));
        self.hold = Some((now + hold, hold));
        self.last = now + hold;
        self.set(evidence, Some(now + hold));
        true
    }

    /// Suspends merging for good.
    pub(super) fn condemn(&mut self, evidence: Evidence) {
        self.set(evidence, None);
    }

    fn set(&mut self, evidence: Evidence, until: Option<Instant>) {
        self.suspension = Some(Suspension::new(evidence, until));
    }
}
