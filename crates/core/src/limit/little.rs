//! The default rule: Little's law turns throughput and the unloaded latency into a limit. PURE.
//!
//! docs/limiter.md explains the rule. [`Little`] owns all of its state; the modules below are
//! estimators that know nothing of it or of each other's state.

use std::time::{Duration, Instant};

use self::{
    app_limited::AppLimited,
    elasticity::{Dither, MAX_THETA, MIN_THETA},
    faults::Faults,
    group_commit::GroupCommit,
    meter::Meter,
    probes::{Finding, Probes},
    slow_start::{SlowStart, Verdict},
    unloaded::Unloaded,
    unmerged::Unmerged,
};
use super::rule::{Bounds, HeldBack, Outcome, Rule, Sample, is_pressing};

mod app_limited;
mod elasticity;
mod faults;
mod group_commit;
mod meter;
mod probes;
mod slots;
mod slow_start;
mod unloaded;
mod unmerged;

/// δ: the batches that wait upstream, so that the upstream never has to.
const WAITING: f64 = 0.9;
/// What replaces δ while callers do not press.
const WAITING_IF_LIGHT: f64 = 0.5;
/// z: the room for scatter, in deviations of a latency.
const SCATTER: f64 = 3.0;
/// A light load that waits here would miss a group commit's next sync, so its limit is higher by
/// this fraction, and by at most so many batches.
const NEXT_SYNC: f64 = 0.5;
const MAX_NEXT_SYNC: f64 = 4.0;
/// A full batch gains nothing by waiting. Under a light load it may exceed the limit by one, and by
/// this fraction of each further permit, but by at most so many batches.
const IF_FULL: f64 = 0.25;
const MAX_IF_FULL: f64 = 2.0;

/// Slowdowns: below the first nothing queues, the second ends the ramp, the third is a queue even
/// under a light load, and the fourth ends the doubling.
const NO_QUEUE: f64 = 1.1;
const RAMP_QUEUE: f64 = 1.3;
const QUEUE: f64 = 1.5;
const LONG_QUEUE: f64 = 2.0;
/// The ramp sees a queue one latency late, and takes back the excess by this factor.
const RAMP_BACK: f64 = 0.5;
/// After τ has grown, the limit may ramp to this multiple of what that growth calls for.
const RAMP_ROOM: f64 = 2.0;

/// The limit is binding in a round if callers pressed behind this fraction of its batches …
const BOUND: f64 = 0.6;
/// … and they press now and then from this fraction on.
const SOMETIMES: f64 = 0.2;
/// A round has one sample for each permit, and at least so many: in steady state, and before it.
const ROUND_SAMPLES: f64 = 12.0;
const START_SAMPLES: f64 = 3.0;
/// A round lasts at least this fraction of a latency, since a group commit answers many at once.
const ROUND_LATENCIES: f64 = 0.5;
/// The factors by which the limit moves in one round: at least, at least if nothing queues, at
/// most, and at most in front of a group commit.
const MIN_STEP: f64 = 0.7;
const MIN_STEP_UNQUEUED: f64 = 1.3;
const MAX_STEP: f64 = 1.5;
const MAX_STEP_GROUPED: f64 = 2.0;
/// The factor on the limit when the upstream reports congestion.
const CUT: f64 = 0.8;
/// The weight of the newest sample, or round, in a moving average.
const GAIN: f64 = 0.1;
const SLOWDOWN_GAIN: f64 = 0.2;
/// The golden ratio. It dithers the rounding of the limit evenly from round to round.
const ROUNDING: f64 = 0.618_034;

/// Under a light load, a batch shows τ if at most this fraction of the BDP was in flight.
const CLEAN: f64 = 0.6;
/// Latency has jumped if it exceeds the usual one by this factor and by two deviations …
const JUMP: f64 = 1.6;
/// … or, for a batch larger than any that τ is known for, by this factor more.
const JUMP_IF_GUESSED: f64 = 4.0;
/// A probe follows if the BDP falls to this fraction while the usual slowdown is below
/// `LONG_QUEUE`. Behind a longer queue, the cause is more likely another proxy.
const FALL: f64 = 0.8;
/// A probe does not assume a BDP below this on the latency alone: it would take long.
const COLLAPSED_BDP: f64 = 8.0;
/// A group commit lengthens the batches of a probe, so a smaller growth of τ means nothing there.
const LONGER_IF_GROUPED: f64 = 3.0;

/// How the limit moves while callers press.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// Up by one for each answer, from `least` until a queue shows or the limit is `most`.
    Ramp { least: f64, most: f64 },
    /// Doubled each round, until throughput stops growing.
    Start(SlowStart),
    /// By the formula.
    Steady,
}

/// The default rule: finds the limit by Little's law.
#[derive(Debug)]
pub struct Little {
    bounds: Bounds,
    stage: Stage,
    /// The limit while callers press, before it is rounded.
    centre: f64,
    rounding: f64,
    theta: f64,
    /// Whether τ has grown since the start. Doubling then says nothing about θ: other proxies may
    /// have come, and the growth would be taken from them.
    has_restarted: bool,
    bdp: f64,
    /// The highest BDP since the last probe or cut.
    peak_bdp: f64,
    /// The smoothed latency, in seconds.
    srtt: f64,
    /// The slowdown W of the latest samples, and of the latest rounds; 0 while unknown.
    slowdown: f64,
    usual_slowdown: f64,
    /// Samples in a row behind which callers pressed although nothing queued.
    unqueued: u32,
    /// Whether callers pressed behind the last batch, and behind what fraction of the latest.
    pressed: bool,
    pressing: f64,
    /// Whether callers are being shed.
    sheds: bool,
    /// Whether the limit was binding in the last round.
    bound: bool,
    /// Whether the upstream is unavailable.
    is_absent: bool,
    round: Option<Meter>,
    unloaded: Unloaded,
    probes: Probes,
    dither: Dither,
    faults: Faults,
    light: AppLimited,
    group: GroupCommit,
    unmerged: Unmerged,
}

impl Little {
    /// A rule that has seen nothing yet.
    #[must_use]
    pub fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        let (least, most) = (bounds.min(), bounds.max());
        Self {
            bounds,
            stage: Stage::Ramp { least, most },
            centre: bounds.min(),
            rounding: 0.0,
            theta: MIN_THETA,
            has_restarted: false,
            bdp: 0.0,
            peak_bdp: 0.0,
            srtt: 0.0,
            slowdown: 0.0,
            usual_slowdown: 0.0,
            unqueued: 0,
            pressed: false,
            pressing: 0.0,
            sheds: false,
            bound: false,
            is_absent: false,
            round: None,
            unloaded: Unloaded::default(),
            probes: Probes::default(),
            dither: Dither::default(),
            faults: Faults::default(),
            light: AppLimited::new(1.0, bounds.max()),
            group: GroupCommit::default(),
            unmerged: Unmerged::new(bounds.max()),
        }
    }

    /// `θ·BDP + z·c·(BDP − 1)/√BDP`: what path and upstream hold, with room for scatter.
    fn held(&self) -> f64 {
        let bdp = self.bdp.max(1.0);
        self.theta * self.bdp + SCATTER * self.unloaded.deviation() * (bdp - 1.0) / bdp.sqrt()
    }

    /// Where the limit belongs while callers press.
    fn target(&self) -> f64 {
        let group = self.group.limit().filter(|_| self.group.is_sure());
        (self.held() + WAITING).max(group.unwrap_or(0.0))
    }

    /// The least that the limit is while they do not.
    fn light_floor(&self) -> f64 {
        let floor = self.held() + WAITING_IF_LIGHT;
        match (self.bdp > 0.0, self.group.is_seen()) {
            (false, _) => 0.0,
            (true, false) => floor,
            (true, true) => floor + (NEXT_SYNC * floor).min(MAX_NEXT_SYNC),
        }
    }

    /// The limit while callers press.
    fn pressed_limit(&self) -> f64 {
        match self.stage {
            Stage::Ramp { .. } | Stage::Start(_) => self.centre,
            Stage::Steady if self.dither.is_high() => Dither::above(self.centre),
            // With one batch, the upstream would idle between two.
            Stage::Steady if self.centre < 2.0 => self.centre.round(),
            Stage::Steady => (self.centre + self.rounding).floor(),
        }
    }

    /// The limit for all batches during an outage or a probe.
    fn imposed_limit(&self) -> Option<f64> {
        self.is_absent.then_some(1.0).or(self.probes.limit())
    }

    fn presses(&self) -> bool {
        self.pressed || self.pressing > SOMETIMES
    }

    fn set_centre(&mut self, limit: f64) {
        self.centre = self.bounds.clamp(limit);
    }

    fn ramp_from(&mut self, limit: f64, most: f64) {
        self.set_centre(limit);
        let (least, most) = (self.centre, self.bounds.clamp(most));
        (self.stage, self.round) = (Stage::Ramp { least, most }, None);
        (self.slowdown, self.usual_slowdown, self.unqueued) = (1.0, 0.0, 0);
        self.probes.doubt();
    }

    fn begin_probe(&mut self, now: Instant) {
        // An upstream that collapses under its queue holds less than it did.
        let at_present = self.limit() / self.slowdown.max(1.0);
        let bdp = self.bdp.min(at_present.max(COLLAPSED_BDP));
        self.probes.begin(now, bdp, self.srtt, &self.unloaded);
        (self.round, self.peak_bdp) = (None, 0.0);
    }

    /// Acts on errors and stalls. Returns whether the sample's latency measures the work.
    fn learn_faults(&mut self, sample: &Sample) -> bool {
        let stalled = self.faults.ends_stall(sample, self.srtt);
        let is_absent = self.faults.is_absent(sample, self.srtt);
        if std::mem::replace(&mut self.is_absent, is_absent) && !is_absent {
            self.ramp_from(self.centre / 2.0, self.bounds.max());
        }
        if self.faults.is_congested(sample, self.srtt) {
            self.set_centre(CUT * self.centre);
            (self.stage, self.bdp) = (Stage::Steady, CUT * self.bdp);
            (self.peak_bdp, self.unqueued) = (0.0, 0);
            self.light.cut(CUT);
            self.unmerged.cut(CUT, sample);
        }
        // A clock that stood still, or went back, shows no latency.
        if sample.outcome != Outcome::Success || sample.rtt().is_zero() {
            if self.probes.counts(sample) {
                self.probes.cancel();
            }
            return false;
        }
        // Stalls count here, so that a path that has become longer looks like a stall only once.
        smooth(&mut self.srtt, sample.rtt().as_secs_f64(), GAIN);
        if stalled {
            self.round = None;
            self.probes.cancel();
            self.group.pause();
        }
        !stalled
    }

    fn learn_theta(&mut self, sample: &Sample) {
        let is_steady = self.stage == Stage::Steady && self.probes.limit().is_none();
        let limit = (is_steady && self.bound && sample.is_pressed()).then(|| self.pressed_limit());
        let slot = self.probes.slots.latest(sample.now);
        if self.dither.learn(sample, slot, self.srtt, limit) {
            let scatter = self.unloaded.deviation();
            self.theta = self.dither.trim(self.theta, self.usual_slowdown, scatter);
        }
    }

    /// Learns τ from probes, from batches that are alone, and from the first few.
    fn learn_unloaded(&mut self, sample: &Sample) {
        let is_due = self.probes.is_due(sample.now, self.srtt);
        // With a wrong τ, a queue may stand upstream and not show.
        let may_queue = self.usual_slowdown > QUEUE || self.probes.is_in_doubt() && self.bdp > 2.0;
        if is_due && self.bdp > 0.0 && !self.group.is_sure() && (self.presses() || may_queue) {
            self.begin_probe(sample.now);
        }
        if self.probes.is_in_doubt() && sample.is_pressed() && self.unloaded.is_refuted_by(sample) {
            // The first batches had waited for a connection, or for a cold upstream.
            self.unloaded = Unloaded::default();
        }
        if !self.probes.counts(sample) {
            let alone = f64::from(sample.in_flight) <= (CLEAN * self.bdp).max(1.0);
            if alone && !self.presses() && !self.group.is_seen() || self.unloaded.is_new() {
                (self.unloaded).learn(sample.entries.into(), sample.rtt().as_secs_f64());
            }
            return;
        }
        match self.probes.learn(sample, &mut self.unloaded) {
            // A part of what is in flight is a queue, and what θ gained may be other proxies' loss.
            Some(Finding::Shorter(factor)) => {
                self.theta = MIN_THETA.max(self.theta * factor);
                self.bdp *= factor;
                self.usual_slowdown /= factor;
                self.set_centre(self.centre.min(self.target()));
            }
            Some(Finding::Longer(f)) if self.group.is_seen() && f <= LONGER_IF_GROUPED => {}
            Some(Finding::Longer(factor)) => {
                self.has_restarted = true;
                self.light.forget_hold();
                self.ramp_from(self.centre, RAMP_ROOM * factor * self.centre);
            }
            Some(Finding::Queue(slowdown)) => self.usual_slowdown = slowdown,
            _ => {}
        }
    }

    /// The slowdown from which on latency has jumped although the limit has not.
    fn jump_threshold(&self) -> f64 {
        let usual = match self.stage {
            Stage::Steady if self.usual_slowdown > 0.0 => self.usual_slowdown,
            _ if self.bound => f64::INFINITY,
            _ => QUEUE.max(self.usual_slowdown),
        };
        JUMP * (1.0 + 2.0 * self.unloaded.deviation()) * usual
    }

    /// Raises the limit quickly while callers press and nothing queues.
    fn ramp(&mut self, sample: &Sample) {
        let queues = self.slowdown > RAMP_QUEUE && self.unloaded.knows(sample.entries.into());
        match self.stage {
            Stage::Ramp { least, most } if queues || self.centre >= most => {
                self.set_centre(least.max(RAMP_BACK * self.centre));
                (self.stage, self.round) = (Stage::Start(SlowStart::up_to(most)), None);
            }
            Stage::Ramp { .. } => self.set_centre(self.centre + 1.0),
            Stage::Steady if self.slowdown < NO_QUEUE && self.centre < self.bounds.max() => {
                self.unqueued += 1;
                if f64::from(self.unqueued) > ROUND_SAMPLES + 2.0 * self.centre {
                    self.ramp_from(self.centre, self.bounds.max());
                }
            }
            Stage::Steady | Stage::Start(_) => self.unqueued = 0,
        }
    }

    fn add_to_round(&mut self, sample: &Sample, unloaded: f64) {
        let least = match self.stage {
            Stage::Steady => ROUND_SAMPLES,
            _ => START_SAMPLES,
        };
        let needed = self.pressed_limit().max(least);
        let round = self.round.get_or_insert_with(|| Meter::since(sample.now));
        round.add(sample, Some(unloaded));
        let is_over =
            |round: &mut Meter| f64::from(round.samples()) > needed && round.spans(ROUND_LATENCIES);
        let Some(round) = self.round.take_if(is_over) else {
            return;
        };
        self.bound = round.pressed() >= BOUND;
        self.rounding = (self.rounding + ROUNDING).fract();
        let slowdown = round.slowdown().unwrap_or(1.0);
        if self.stage != Stage::Steady && self.usual_slowdown > 0.0 {
            smooth(&mut self.usual_slowdown, slowdown, GAIN);
        }
        match self.stage {
            Stage::Steady => self.end_steady_round(sample.now, &round, slowdown),
            _ if self.bound => self.end_start_round(&round, slowdown),
            // If callers begin to press, the ramp begins with what is in flight by then.
            _ if self.bdp == 0.0 => {
                let in_flight = round.batches() * round.latency();
                self.set_centre(self.light.limit(0.0).min(in_flight).floor());
            }
            // The limit lets in all that callers have, and that is too much.
            _ if slowdown > LONG_QUEUE => self.settle(),
            _ => {}
        }
    }

    fn end_start_round(&mut self, round: &Meter, slowdown: f64) {
        self.bdp = self.bdp.max(round.work_rate());
        let Stage::Start(start) = &mut self.stage else {
            return;
        };
        let knows = self.unloaded.knows(round.mean_entries());
        let slowdown = if knows { slowdown } else { 1.0 };
        let verdict = start.round(self.centre, round, slowdown);
        let queues = slowdown > LONG_QUEUE && verdict != Verdict::Grew && !self.group.is_seen();
        if verdict != Verdict::Flat && !queues && self.centre < start.max().min(self.group.demand())
        {
            self.centre = (2.0 * self.centre).min(start.max());
            return;
        }
        if !self.has_restarted {
            self.theta = ((start.paid() - WAITING) / self.bdp).clamp(MIN_THETA, MAX_THETA);
        }
        self.settle();
    }

    fn settle(&mut self) {
        self.stage = Stage::Steady;
        self.set_centre(self.target().min(2.0 * self.centre));
    }

    fn end_steady_round(&mut self, now: Instant, round: &Meter, slowdown: f64) {
        // A longer path needs more in flight, and looks like a queue until a probe has told.
        if self.probes.suspects_jump() && slowdown > self.jump_threshold() {
            return;
        }
        smooth(&mut self.usual_slowdown, slowdown, GAIN);
        self.peak_bdp = self.peak_bdp.max(self.bdp);
        let has_fallen = 1.0 < self.bdp && self.bdp < FALL * self.peak_bdp;
        if has_fallen && self.bound && self.usual_slowdown < LONG_QUEUE && !self.group.is_seen() {
            return self.begin_probe(now);
        }
        // A load below the limit shows what the upstream can carry only if it queues there.
        let queues = round.pressed() >= SOMETIMES && slowdown > self.theta
            || self.usual_slowdown.min(slowdown) > QUEUE;
        if self.bound || queues {
            self.bdp += GAIN * (round.work_rate() - self.bdp);
            if round.bound() == 0.0 {
                // Nothing else corrects a θ that lets all callers wait upstream.
                self.theta += GAIN * (MIN_THETA - self.theta);
            }
            let least = match slowdown < NO_QUEUE {
                true => MIN_STEP_UNQUEUED,
                false => MIN_STEP,
            };
            let most = match (self.bound, self.group.is_seen()) {
                (false, _) => 1.0,
                (true, false) => MAX_STEP,
                (true, true) => MAX_STEP_GROUPED,
            };
            let target = self.target().max(least * self.centre);
            self.set_centre(target.min(most * self.centre));
        }
    }
}

/// Moves an average that is 0 while unknown.
fn smooth(average: &mut f64, value: f64, gain: f64) {
    *average += if *average == 0.0 { 1.0 } else { gain } * (value - *average);
}

impl Rule for Little {
    fn learn(&mut self, sample: &Sample) {
        // Callers who are shed press as much as those who wait.
        self.sheds = sample.held_back == HeldBack::Callers;
        let shed = u64::from(sample.entries) * u64::from(self.sheds);
        let sample = &Sample {
            backlog: sample.backlog.max(shed),
            ..*sample
        };
        if !self.learn_faults(sample) {
            return;
        }
        self.learn_theta(sample);
        self.learn_unloaded(sample);
        let entries = f64::from(sample.entries);
        let Some(unloaded) = self.unloaded.latency(entries).filter(|tau| *tau > 0.0) else {
            return;
        };
        let slowdown = sample.rtt().as_secs_f64() / unloaded;
        smooth(&mut self.slowdown, slowdown, SLOWDOWN_GAIN);
        self.unmerged.learn(sample, unloaded);
        let threshold = match self.unloaded.knows(entries) {
            true => self.jump_threshold(),
            false => JUMP_IF_GUESSED * self.jump_threshold(),
        };
        if self.probes.has_jumped(sample, slowdown, threshold) {
            self.begin_probe(sample.now);
        }
        if !sample.is_pressed() && !self.probes.suspects_jump() {
            let floor = self.light_floor();
            self.light.learn(sample, &self.unloaded, floor);
        }
        if self.probes.limit().is_some() {
            return self.group.pause();
        }
        if sample.is_pressed() {
            self.ramp(sample);
        }
        self.group.learn(sample);
        self.add_to_round(sample, unloaded);
    }

    fn align(&mut self, origin: Instant) {
        self.probes.slots.align(origin);
    }

    fn leaves(&mut self, now: Instant, entries: u32, backlog: u64) {
        self.pressed = is_pressing(entries, backlog) || self.sheds;
        self.pressing += GAIN * (f64::from(u8::from(self.pressed)) - self.pressing);
        self.probes.leaves(now);
    }

    fn gap(&self) -> Option<Duration> {
        let limit = self.limit();
        let gap = self.group.gap(self.srtt / limit);
        gap.filter(|_| self.pressed && limit >= 2.0)
    }

    fn limit(&self) -> f64 {
        let light = self.light.limit(self.light_floor());
        // A group commit's callers come back together, and the last of their batches leaves little
        // behind, although on the whole they press.
        let grouped = self.group.is_seen() && (self.bound || self.presses());
        self.bounds.clamp(match self.imposed_limit() {
            Some(limit) => limit,
            None if self.bound && self.pressed || grouped => self.pressed_limit(),
            None if self.pressed => light.max(self.pressed_limit()),
            None => light,
        })
    }

    fn limit_if_full(&self) -> f64 {
        let limit = self.limit();
        // If callers press from the start, the first batch has to be alone.
        let is_loaded = self.pressed && (self.bound || !self.light.has_learnt());
        if is_loaded || self.imposed_limit().is_some() {
            return limit;
        }
        let more = (1.0 + IF_FULL * (limit - 1.0)).min(MAX_IF_FULL);
        let if_pressed = self.pressed_limit().min(self.target().round());
        self.bounds.clamp(if_pressed.max(limit + more))
    }

    fn limit_if_unmerged(&self) -> f64 {
        let limit = || self.limit_if_full().max(self.unmerged.limit());
        self.bounds
            .clamp(self.imposed_limit().unwrap_or_else(limit))
    }

    fn is_rising(&self) -> bool {
        let has_room = self.stage != Stage::Steady && self.centre < self.bounds.max();
        has_room && !self.is_absent && self.slowdown > 0.0 && self.slowdown < QUEUE
    }

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        self.slowdown
    }
}

#[cfg(test)]
mod tests;
