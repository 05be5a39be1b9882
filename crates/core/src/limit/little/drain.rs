//! Drains: moments in which hardly anything of ours is in flight, and what the few batches
//! sent in them find out. PURE.
//!
//! An unloaded latency can only be seen while the upstream is unloaded. So from time to time
//! the rule holds back, sends a few batches that meet no queue of ours (nor, at a slot, of
//! others like us), and goes on at once.
//!
//! A drain also tells a queue from a longer network path, or a slower upstream. All of them make
//! latencies longer; but a queue is gone in a drain.
//!
//! A τ that was not seen at a slot may have the queue of others in it: that of a sidecar which
//! comes late, or which took newcomers for a longer path. With it the rule sends more, which the next
//! newcomer takes for its τ, and so on (the *latecomer advantage* of delay-based congestion
//! control). So such a τ is *unproven*, until a slot at which all drain shows none that is shorter.

use std::time::{Duration, Instant};

use super::{
    super::rule::Sample,
    cross_traffic::Evidence,
    meter::Meter,
    slots::{LONGEST, Slots},
};

/// The fewest batches of a drain: enough to tell a queue from a longer path, and so few that the
/// upstream hardly notices.
pub(super) const SAMPLES: u32 = 4;
/// How often there is a drain although nothing is in doubt …
const EVERY: Duration = Duration::from_secs(2);
/// … and how many times its own length lies between two: drains of a slow upstream take long,
/// so they are rare.
const COST: f64 = 10.0;
/// The same if τ is unproven, or if a drain costs nothing since others keep the upstream busy.
const LEAST_COST: f64 = 2.0;
/// If nobody else is there, drains leave the upstream idle for at most one part of the time in so
/// many.
const IDLE_COST: f64 = 100.0;
/// The number of drains for which τ stays in doubt after START, or after it was too high.
const FRESH: u32 = 3;
/// Nothing is concluded before this many slots, or drains, after START: τ is hardly known yet.
pub(super) const SLOTS: u32 = 3;
/// The W − E up to which there is no queue.
const NO_QUEUE: f64 = 0.25;
/// E is never taken for less than this: the batches may have been lucky.
const EMPTY: f64 = 0.8;
/// The weight of the newest slot in E is at least this.
const EMPTY_GAIN: f64 = 0.3;
/// The part of each second, counted from its slot, in which the shared drains are over.
const BETWEEN: (f64, f64) = (0.2, 0.8);
/// What must be left of it for a look to begin, in seconds.
const TO_LOOK: f64 = 0.1;
/// Looks are spread over so many smoothed latencies, in whole seconds: many sidecars that look at
/// the same moment find the upstream as empty as if they were alone.
const SPREAD: f64 = 50.0;
/// τ is wrong if a drain takes less, or more, by this part …
const SHORTER: f64 = 0.15;
const LONGER: f64 = 0.3;
/// … and by this many deviations of its mean.
const SURE: f64 = 2.0;
/// Where latencies scatter by more than this part, a few batches are far too quick now and then. A τ
/// that was proven then falls less far than a drain says, by the excess; the next drains do the rest.
const LUCK: f64 = 0.2;

/// What a drain found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Found {
    /// Σrtt / Στ(n) of its batches.
    pub(super) unloaded: f64,
    /// The mean size of a batch in entries, and the mean time that it took in seconds.
    pub(super) entries: f64,
    pub(super) rtt: f64,
    pub(super) verdict: Verdict,
}

/// What it means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// τ is what it was.
    Same,
    /// τ had a queue in it.
    Shorter,
    /// The upstream takes longer, unless others kept it busy.
    Slow,
    /// The upstream, or the path to it, does take longer.
    Longer,
    /// The queue belongs to others who share the upstream …
    Others,
    /// … or to us …
    Ours,
    /// … or it is unclear whose it is.
    Unclear,
}

/// What a drain is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To see the unloaded latency: at a slot, with all who share the upstream.
    Slot,
    /// To see whose the queue is: we drain alone.
    Look,
    /// To see at once why latencies have jumped: we drain alone, too.
    Jump,
}

/// The batches that a drain sends.
#[derive(Debug)]
struct Probe {
    purpose: Purpose,
    /// Whether others drain at its slot, too, even if nothing is in doubt.
    all_drain: bool,
    /// How many of its batches count: the first that leave. (The first that are answered would be
    /// the quick ones, and τ would seem shorter than it is.)
    size: u32,
    /// How many have left, and when the last one that counts did.
    left: u32,
    counted: Option<Instant>,
    /// When the first of them left. Until then a queue of our own ran empty, and the upstream
    /// still had work.
    from: Option<Instant>,
    /// When the last of them left.
    until: Option<Instant>,
    meter: Meter,
    /// Σ ln(rtt/τ(n)).
    logarithms: f64,
}

impl Probe {
    /// The geometric mean of its latencies over τ. One batch that is late by chance does not
    /// make it look like a queue, which makes all of them late.
    fn typical(&self) -> f64 {
        (self.logarithms / f64::from(self.size)).exp()
    }
}

/// When to drain, and what came of it.
#[derive(Debug, Default)]
pub(super) struct Drains {
    slots: Slots,
    probe: Option<Probe>,
    /// How long the last drain held back, without the time before its first batch.
    length: Duration,
    /// The part of it in which the upstream had nothing to do, if nobody else was there.
    idle: f64,
    /// Drains left until τ is trusted.
    fresh: u32,
    /// Whether the last drain found a queue in τ. There may be more of it.
    had_queue: bool,
    is_proven: bool,
    /// A drain that we make alone and that is planned or under way: when, and what for.
    planned: Option<(Instant, Purpose)>,
    /// What the looks have shown so far.
    evidence: Evidence,
    /// E, the slowdown while all drain; 0 before the first slot.
    empty: f64,
    /// The same at the latest slot alone.
    latest: f64,
    /// Slots since START, and drains made at them.
    slots_seen: u32,
    made: u32,
    /// Whether others drain at the latest slot, too.
    all_drain: bool,
}

impl Drains {
    pub(super) fn new() -> Self {
        Self {
            fresh: FRESH,
            ..Self::default()
        }
    }

    pub(super) fn align(&mut self, origin: Instant) {
        self.slots.align(origin);
    }

    /// START begins: everything that was believed is in doubt.
    pub(super) fn renew(&mut self) {
        (self.slots_seen, self.made) = (0, 0);
        self.evidence = Evidence::default();
        self.doubt();
        self.break_off();
    }

    /// τ has changed, and is unproven.
    pub(super) const fn doubt(&mut self) {
        (self.fresh, self.is_proven) = (FRESH, false);
    }

    pub(super) const fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Breaks off what was begun.
    pub(super) fn break_off(&mut self) {
        (self.probe, self.planned) = (None, None);
    }

    /// Slots since START.
    pub(super) const fn slots_seen(&self) -> u32 {
        self.slots_seen
    }

    /// Drains at slots since START.
    pub(super) const fn made(&self) -> u32 {
        self.made
    }

    /// Seconds since the latest slot.
    pub(super) fn since_slot(&self, now: Instant) -> f64 {
        self.slots.since(now)
    }

    /// The number of the latest slot, and the seconds since.
    pub(super) fn latest_slot(&self, now: Instant) -> (u64, f64) {
        self.slots.latest(now)
    }

    /// Whether a drain at the latest slot has to show a queue that may be in τ.
    pub(super) const fn must_prove(&self) -> bool {
        self.had_queue || !self.is_proven && self.all_drain && self.made > 0
    }

    /// Whether a drain that we make alone is planned or under way …
    pub(super) const fn is_planned(&self) -> bool {
        self.planned.is_some()
    }

    /// … and will tell why latencies have jumped.
    pub(super) const fn explains_jump(&self) -> bool {
        matches!(self.planned, Some((_, Purpose::Jump)))
    }

    /// Whether there is a queue at the slowdown W.
    pub(super) fn sees_queue(&self, slowdown: f64) -> bool {
        slowdown - self.empty() > NO_QUEUE
    }

    fn empty(&self) -> f64 {
        self.empty.max(EMPTY)
    }

    /// Plans a look at whose the queue is, between two slots. `jitter`, from 0 to 1, decides
    /// when: others must not look at the same moment. A batch takes `srtt` seconds.
    pub(super) fn plan_look(&mut self, now: Instant, jitter: f64, srtt: f64) {
        let seconds = (SPREAD * srtt).ceil().clamp(1.0, LONGEST.as_secs_f64());
        let (later, jitter) = ((jitter * seconds).floor(), (jitter * seconds).fract());
        let (from, to) = BETWEEN;
        let since = self.slots.since(now);
        let wait = match since {
            _ if since < from => from - since + jitter * (to - from),
            _ if since > to - TO_LOOK => 1.0 + from - since + jitter * (to - from),
            _ => jitter * (to - since),
        };
        let at = now + Duration::from_secs_f64(later + wait);
        self.planned.get_or_insert((at, Purpose::Look));
    }

    /// Latencies have jumped: plans a drain at once, to see why.
    pub(super) const fn plan_now(&mut self, now: Instant) {
        self.planned = Some((now, Purpose::Jump));
    }

    /// The next slot drains in any case.
    pub(super) fn plan_slot(&mut self) {
        self.fresh = self.fresh.max(1);
    }

    /// No drain is made at present. The next slot makes up for it.
    pub(super) fn pass(&mut self, now: Instant) {
        self.break_off();
        self.due(now, false, false);
        self.plan_slot();
    }

    /// What to drain for now, if anything. At a slot there is nothing to find out unless there is
    /// a queue, or callers press. `is_free` says that a drain takes nothing from the throughput.
    pub(super) fn due(&mut self, now: Instant, at_slots: bool, is_free: bool) -> Option<Purpose> {
        let Some(period) = self.slots.has_begun(now) else {
            let since = self.slots.since(now);
            let between = BETWEEN.0 <= since && since <= BETWEEN.1;
            let planned = self.planned.filter(|(at, purpose)| match purpose {
                Purpose::Jump => true,
                _ => between && *at <= now,
            });
            return planned
                .filter(|_| self.probe.is_none())
                .map(|(_, purpose)| purpose);
        };
        self.slots_seen = self.slots_seen.saturating_add(1);
        self.all_drain = period >= EVERY;
        let wanted = match self.fresh {
            _ if !at_slots => return None,
            0 => EVERY,
            _ => Duration::ZERO,
        };
        // No slot ends more than the longest period. And if calls stop in the middle of a
        // drain, it seems as long as the pause.
        let cost = match is_free || !self.is_proven {
            true => LEAST_COST,
            false => COST.max(IDLE_COST * self.idle),
        };
        let wanted = wanted.max(self.length.mul_f64(cost)).min(LONGEST);
        (period >= wanted).then_some(Purpose::Slot)
    }

    /// A drain begins, of which the first `size` batches count. Meanwhile the upstream has
    /// nothing to do for this part of the time, `idle`; 0 if others may be there.
    pub(super) fn begin(&mut self, purpose: Purpose, size: u32, idle: f64) {
        if purpose == Purpose::Slot {
            self.idle = idle;
            self.fresh = self.fresh.saturating_sub(1);
            self.made = self.made.saturating_add(1);
        }
        self.probe = Some(Probe {
            purpose,
            all_drain: self.all_drain,
            size,
            left: 0,
            counted: None,
            from: None,
            until: None,
            meter: Meter::default(),
            logarithms: 0.0,
        });
    }

    /// Whether a drain that we make alone is under way.
    pub(super) fn is_ours_alone(&self) -> bool {
        let probe = self.probe.as_ref();
        probe.is_some_and(|probe| probe.purpose != Purpose::Slot)
    }

    /// A batch of the drain leaves now. `left` more will follow, and the drain ends at `until`.
    pub(super) fn leaves(&mut self, now: Instant, left: u32, until: Instant) {
        if let Some(probe) = &mut self.probe {
            let from = *probe.from.get_or_insert(now);
            probe.left += 1;
            if probe.left == probe.size {
                probe.counted = Some(now);
            }
            if left == 0 {
                probe.until = Some(now);
                if probe.purpose == Purpose::Slot {
                    self.length = until.max(now).saturating_duration_since(from);
                }
            }
        }
    }

    /// Whether this batch is one of a drain, and counts.
    pub(super) fn sent(&self, sample: &Sample) -> bool {
        self.probe.as_ref().is_some_and(|probe| {
            probe.from.is_some_and(|from| sample.sent >= from)
                && probe.counted.is_none_or(|last| sample.sent <= last)
        })
    }

    /// A batch of the drain was answered. τ(n) is `unloaded` seconds, one latency deviates by
    /// `scatter` (relative), and W is usually `slowdown`.
    pub(super) fn answered(
        &mut self,
        sample: &Sample,
        unloaded: Option<f64>,
        scatter: f64,
        slowdown: f64,
    ) -> Option<Found> {
        let probe = self.probe.as_mut()?;
        probe.meter.add(sample, unloaded);
        let of_unloaded = unloaded.map_or(1.0, |tau| sample.rtt().as_secs_f64() / tau);
        probe.logarithms += of_unloaded.max(f64::MIN_POSITIVE).ln();
        if probe.meter.samples() < probe.size {
            return None;
        }
        let probe = self.probe.take()?;
        match (probe.purpose, probe.from, probe.until) {
            // One batch at a time: what counts is answered before the last of them leaves.
            (Purpose::Slot, Some(from), None) => {
                self.length = sample.now.saturating_duration_since(from);
            }
            (Purpose::Slot, ..) => {}
            _ => self.planned = None,
        }
        let unloaded = probe.meter.slowdown()?;
        let chance = SURE * scatter / f64::from(probe.size).sqrt();
        let typical = probe.typical();
        let is_slow = typical > 1.0 + LONGER.max(chance);
        let believed = match self.is_proven && unloaded < 1.0 {
            true => (unloaded + (scatter - LUCK).max(0.0)).min(1.0),
            false => unloaded,
        };
        Some(Found {
            unloaded: believed,
            entries: probe.meter.mean_entries(),
            rtt: probe.meter.latency() * believed / unloaded,
            verdict: match probe.purpose {
                Purpose::Slot if is_slow && self.made >= SLOTS && !probe.all_drain => {
                    // Others may have gone on.
                    self.plan_slot();
                    Verdict::Unclear
                }
                Purpose::Slot => {
                    self.learn_empty(typical);
                    self.had_queue = unloaded < 1.0 - SHORTER.max(chance);
                    self.is_proven |= probe.all_drain && !is_slow && self.made > 1;
                    match self.had_queue {
                        true => {
                            self.doubt();
                            Verdict::Shorter
                        }
                        false if is_slow && self.made >= SLOTS => {
                            self.plan_slot();
                            Verdict::Slow
                        }
                        false => Verdict::Same,
                    }
                }
                Purpose::Look => self.judge_look(typical, scatter, slowdown.max(1.0)),
                Purpose::Jump if is_slow => Verdict::Longer,
                Purpose::Jump => Verdict::Same,
            },
        })
    }

    fn learn_empty(&mut self, typical: f64) {
        self.latest = typical;
        let gain = (1.0 / f64::from(self.made.max(1))).max(EMPTY_GAIN);
        self.empty += gain * (typical - self.empty);
    }

    fn judge_look(&mut self, own: f64, scatter: f64, slowdown: f64) -> Verdict {
        if !self.sees_queue(slowdown) {
            return Verdict::Unclear;
        }
        // If the path has just become longer, the latest slot knows more than their mean.
        let empty = self.empty().max(self.latest);
        match self.evidence.weigh((own, empty, slowdown), scatter) {
            Some(true) => Verdict::Others,
            Some(false) => Verdict::Ours,
            None => Verdict::Unclear,
        }
    }
}

#[cfg(test)]
mod tests;
