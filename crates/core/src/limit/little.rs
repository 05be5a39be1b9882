//! The default rule: Little's law turns throughput and the unloaded latency into a limit. PURE.
//!
//! docs/limiter.md explains the rule. [`Little`] owns all of its state; the modules below are
//! estimators that know nothing of it or of each other's state.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use self::{
    elasticity::{Dither, MIN_THETA},
    faults::Faults,
    group_commit::GroupCommit,
    meter::Meter,
    open::{Open, Queueing},
    probes::{Finding, Probes},
    unloaded::Unloaded,
};
use super::rule::{Bounds, HeldBack, Outcome, Rule, Sample, is_pressing};

mod baseline;
mod elasticity;
mod faults;
mod group_commit;
mod meter;
mod open;
mod probes;
mod slots;
mod unloaded;

/// δ: the batches that wait upstream, so that the upstream never has to.
const WAITING: f64 = 0.9;
/// What replaces δ while callers do not press, and if entries are cheap too.
const WAITING_IF_LIGHT: f64 = 0.5;
const WAITING_IF_CHEAP: f64 = 0.25;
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

/// Calls that cannot merge gain nothing by waiting here. They may wait upstream for so many seconds,
/// or for this fraction of τ if that is more, but at most for this fraction of their timeout.
const UNMERGED_WAIT: f64 = 0.05;
const UNMERGED_OF_UNLOADED: f64 = 0.5;
const UNMERGED_OF_TIMEOUT: f64 = 0.25;

/// Batches may grow while they are answered within this fraction of their timeout.
const IN_FLIGHT_OF_TIMEOUT: f64 = 0.4;

/// Slowdowns: below the first nothing queues, the second ends the doubling, the third is a queue even
/// under a light load, and the fourth is a long one.
const NO_QUEUE: f64 = 1.1;
const SHORT_QUEUE: f64 = 1.3;
const QUEUE: f64 = 1.5;
const LONG_QUEUE: f64 = 2.0;
/// The limit opens again once it has held nothing back for this long.
const UNBOUND: Duration = Duration::from_secs(10);

/// The limit is binding in a round if callers pressed behind this fraction of its batches …
const BOUND: f64 = 0.6;
/// … and they press now and then from this fraction on.
const SOMETIMES: f64 = 0.2;
/// A round has one sample for each permit, and at least so many.
const ROUND_SAMPLES: f64 = 12.0;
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
/// Latency has jumped if it exceeds the usual one by this factor and by two deviations.
const JUMP: f64 = 1.6;
/// A probe follows if the BDP falls to this fraction, unless it is small and the queue is long: the
/// cause is then more likely another proxy.
const FALL: f64 = 0.8;
/// A probe does not assume a BDP below this on the latency alone: it would take long.
const COLLAPSED_BDP: f64 = 8.0;
/// A smaller growth of τ than this may be the queue of other proxies, or a group commit, which
/// lengthens the batches of a probe.
const FAR_LONGER: f64 = 3.0;
/// A proxy among many others has at most this BDP.
const CROWDED_BDP: f64 = 4.0;
/// From this BDP on, a τ that is in doubt may hide a queue.
const MAY_HIDE_QUEUE: f64 = 1.3;

/// The default rule: finds the limit by Little's law.
#[derive(Debug)]
pub struct Little {
    bounds: Bounds,
    /// It sets the limit until the upstream shows a queue.
    open: Option<Open>,
    /// When the limit last held a batch back.
    held_at: Option<Instant>,
    /// The limit while callers press, before it is rounded.
    centre: f64,
    rounding: f64,
    theta: f64,
    bdp: f64,
    /// The highest BDP since the last probe or cut.
    peak_bdp: f64,
    /// Further permits for a light load, which shows no BDP. They grow while nothing queues.
    spare: f64,
    /// The smoothed latency and the last one, in seconds.
    srtt: f64,
    last_rtt: f64,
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
    /// Whether the last batch's entries added little to its latency.
    is_cheap: bool,
    /// The largest batch that was lately answered in time.
    largest: f64,
    round: Option<Meter>,
    unloaded: Unloaded,
    probes: Probes,
    dither: Dither,
    faults: Faults,
    group: GroupCommit,
    /// For how many unloaded latencies a call that cannot merge may wait upstream.
    unmerged_wait: f64,
}

impl Little {
    /// A rule that has seen nothing yet.
    #[must_use]
    pub fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            open: Some(Open::new(bounds)),
            held_at: None,
            centre: bounds.min(),
            rounding: 0.0,
            theta: MIN_THETA,
            bdp: 0.0,
            peak_bdp: 0.0,
            spare: 0.0,
            srtt: 0.0,
            last_rtt: 0.0,
            slowdown: 0.0,
            usual_slowdown: 0.0,
            unqueued: 0,
            pressed: false,
            pressing: 0.0,
            sheds: false,
            bound: false,
            is_absent: false,
            round: None,
            is_cheap: false,
            largest: 0.0,
            unloaded: Unloaded::default(),
            probes: Probes::default(),
            dither: Dither::default(),
            faults: Faults::default(),
            group: GroupCommit::default(),
            unmerged_wait: 0.0,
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

    /// The limit while they do not.
    fn light_limit(&self) -> f64 {
        let floor = self.held() + WAITING_IF_LIGHT;
        // Cheap entries need no spreading, and had better wait here, where others can join them.
        match (!self.is_cheap || self.bound, self.group.is_seen()) {
            (false, _) => self.bdp / self.usual_slowdown.max(1.0) + WAITING_IF_CHEAP,
            (true, false) => floor,
            (true, true) => floor + (NEXT_SYNC * floor).min(MAX_NEXT_SYNC),
        }
    }

    /// The limit while callers press.
    fn pressed_limit(&self) -> f64 {
        match self.dither.is_high() {
            true => Dither::above(self.centre),
            // With one batch, the upstream would idle between two.
            false if self.centre < 2.0 => self.centre.round(),
            false => (self.centre + self.rounding).floor(),
        }
    }

    /// The limit outside outages and probes.
    fn own_limit(&self) -> f64 {
        let light = self.light_limit() + self.spare;
        // A group commit's callers come back together, and the last of their batches leaves little
        // behind, although on the whole they press.
        let grouped = self.group.is_seen() && (self.bound || self.presses());
        self.bounds.clamp(match &self.open {
            Some(open) => open.limit,
            None if self.bound && self.pressed || grouped => self.pressed_limit(),
            None if self.pressed => light.max(self.pressed_limit()),
            None => light,
        })
    }

    /// The limit for all batches during an outage or a probe.
    fn imposed_limit(&self) -> Option<f64> {
        let probe = self
            .open
            .as_ref()
            .map_or(self.probes.limit(), Open::trial_limit);
        self.is_absent.then_some(1.0).or(probe)
    }

    fn presses(&self) -> bool {
        self.pressed || self.pressing > SOMETIMES
    }

    fn set_centre(&mut self, limit: f64) {
        self.centre = self.bounds.clamp(limit);
    }

    fn close(&mut self, now: Instant, Queueing { bdp, unloaded }: Queueing) {
        (self.open, self.round, self.held_at) = (None, None, Some(now));
        (self.bdp, self.peak_bdp, self.spare, self.unloaded) = (bdp, 0.0, 0.0, unloaded);
        (self.slowdown, self.usual_slowdown, self.unqueued) = (1.0, 0.0, 0);
        self.set_centre(self.target());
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
            self.set_centre(self.centre / 2.0);
            self.probes.doubt();
        }
        if self.faults.is_congested(sample, self.srtt) {
            if self.is_open() {
                let (bdp, unloaded) = (CUT * f64::from(sample.in_flight), self.unloaded);
                self.close(sample.now, Queueing { bdp, unloaded });
            }
            self.set_centre(CUT * self.centre);
            (self.bdp, self.peak_bdp, self.unqueued) = (CUT * self.bdp, 0.0, 0);
            (self.unmerged_wait, self.spare) = (0.0, 0.0);
        }
        // A timeout shows that the latency is at least as long.
        let is_slow = sample.outcome == Outcome::TimedOut
            && sample.rtt().as_secs_f64() >= self.srtt
            && self.is_open();
        // A clock that stood still, or went back, shows no latency.
        if sample.outcome != Outcome::Success && !is_slow || sample.rtt().is_zero() {
            self.open.iter_mut().for_each(|open| open.failed(sample));
            if self.probes.counts(sample) {
                self.probes.cancel();
            }
            return false;
        }
        // Stalls count here, so that a path that has become longer looks like a stall only once.
        self.last_rtt = sample.rtt().as_secs_f64();
        smooth(&mut self.srtt, self.last_rtt, GAIN);
        if stalled {
            self.round = None;
            self.probes.cancel();
            self.group.pause();
        }
        !stalled
    }

    fn learn_theta(&mut self, sample: &Sample) {
        let is_steady = self.probes.limit().is_none();
        let limit = (is_steady && self.bound && sample.is_pressed()).then(|| self.pressed_limit());
        let slot = self.probes.slots.latest(sample.now);
        if self.dither.learn(sample, slot, self.srtt, limit) {
            self.theta = self.dither.trim(self.theta, self.usual_slowdown);
        }
    }

    /// Learns τ from probes, from batches that are alone, and from the first few.
    fn learn_unloaded(&mut self, sample: &Sample) {
        let is_due = self.probes.is_due(sample.now, self.srtt);
        // With a wrong τ, a queue may stand upstream and not show.
        let may_queue =
            self.usual_slowdown > QUEUE || self.probes.is_in_doubt() && self.bdp > MAY_HIDE_QUEUE;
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
                (self.bdp, self.spare) = (self.bdp * factor, 0.0);
                self.usual_slowdown /= factor;
                self.set_centre(self.centre.min(self.target()));
                // More of the queue may be left. Other proxies have found the same, and probe too.
                self.begin_probe(sample.now);
            }
            Some(Finding::Longer(f)) if self.group.is_seen() && f <= FAR_LONGER => {}
            Some(Finding::Longer(factor)) => {
                (self.slowdown, self.usual_slowdown, self.round) = (1.0, 0.0, None);
                if factor > FAR_LONGER || self.bdp > CROWDED_BDP {
                    // The limit doubles until a queue shows.
                    self.unqueued = u32::MAX;
                }
            }
            Some(Finding::Queue(slowdown)) => self.usual_slowdown = slowdown,
            None => {}
        }
    }

    /// The slowdown from which on latency has jumped although the limit has not.
    fn jump_threshold(&self) -> f64 {
        let usual = match self.usual_slowdown {
            0.0 if self.bound => f64::INFINITY,
            usual if !self.bound => usual.max(QUEUE),
            usual => usual,
        };
        JUMP * (1.0 + 2.0 * self.unloaded.deviation()) * usual
    }

    /// Doubles the limit each round while it holds calls back although nothing queues, and opens it
    /// once it has long held none back.
    fn learn_need(&mut self, sample: &Sample) {
        if sample.waited() || sample.entries > 1 || self.slowdown > QUEUE {
            self.held_at = Some(sample.now);
        }
        let is_doubling = f64::from(self.unqueued) > ROUND_SAMPLES + 2.0 * self.centre;
        // Costly entries that had to merge wait for each other, which is worse than a short queue.
        let is_costly = sample.entries > 1 && self.bdp > CROWDED_BDP && self.unloaded.is_costly();
        let wants_more = sample.is_pressed() || is_costly;
        let tolerated = if is_doubling { SHORT_QUEUE } else { NO_QUEUE };
        let queues = self.slowdown > if is_costly { QUEUE } else { tolerated };
        self.unqueued = match queues || self.centre >= self.bounds.max() {
            true => 0,
            false => self.unqueued.saturating_add(wants_more.into()),
        };
        if is_doubling && wants_more || is_costly && self.slowdown < NO_QUEUE {
            self.bdp = self
                .bdp
                .max(f64::from(sample.in_flight) / self.slowdown.max(1.0));
            self.set_centre(self.centre + 1.0);
        } else if self.held_at.is_some_and(|at| sample.now - at > UNBOUND) {
            self.open = Some(Open::new(self.bounds));
            self.probes.cancel();
        }
    }

    fn add_to_round(&mut self, sample: &Sample, unloaded: f64) {
        let needed = self.pressed_limit().max(ROUND_SAMPLES);
        let round = self.round.get_or_insert_with(|| Meter::since(sample.now));
        round.add(sample, Some(unloaded));
        let is_over =
            |round: &mut Meter| f64::from(round.samples) > needed && round.spans(ROUND_LATENCIES);
        let Some(round) = self.round.take_if(is_over) else {
            return;
        };
        self.bound = round.pressed() >= BOUND;
        self.rounding = (self.rounding + ROUNDING).fract();
        self.end_round(sample.now, &round, round.slowdown().unwrap_or(1.0));
    }

    fn end_round(&mut self, now: Instant, round: &Meter, slowdown: f64) {
        // A longer path needs more in flight, and looks like a queue until a probe has told.
        if self.probes.suspects_jump() && slowdown > self.jump_threshold() {
            return;
        }
        smooth(&mut self.usual_slowdown, slowdown, GAIN);
        self.peak_bdp = self.peak_bdp.max(self.bdp);
        let has_fallen = 1.0 < self.bdp && self.bdp < FALL * self.peak_bdp;
        let is_crowded = self.usual_slowdown >= LONG_QUEUE && self.bdp <= CROWDED_BDP;
        if has_fallen && self.bound && !is_crowded && !self.group.is_seen() {
            return self.begin_probe(now);
        }
        if round.pressed() >= SOMETIMES || slowdown > NO_QUEUE {
            self.spare = (self.spare / 2.0).floor();
        } else if round.has_waited && self.usual_slowdown < NO_QUEUE {
            self.spare = (MAX_STEP * self.spare + GAIN * GAIN).min(self.bounds.max());
        }
        // A load below the limit shows what the upstream can carry only if it queues there.
        let queues = round.pressed() >= SOMETIMES && slowdown > self.theta
            || self.usual_slowdown.min(slowdown) > QUEUE;
        if self.bound || queues {
            self.bdp += GAIN * (round.work_rate() - self.bdp);
            if !round.has_waited {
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
        let entries = f64::from(sample.entries);
        let in_time = sample.outcome == Outcome::Success && !sample.is_too_late();
        self.largest = ((1.0 - GAIN) * self.largest).max(if in_time { entries } else { 0.0 });
        if let Some(open) = &mut self.open {
            self.unloaded.learn(entries, sample.rtt().as_secs_f64());
            let is_slot = self.probes.is_due(sample.now, self.srtt);
            if let Some(found) = open.learn(sample, is_slot) {
                self.close(sample.now, found);
            }
            return;
        }
        self.learn_theta(sample);
        self.learn_unloaded(sample);
        let Some(unloaded) = self.unloaded.latency(entries).filter(|tau| *tau > 0.0) else {
            return;
        };
        let slowdown = sample.rtt().as_secs_f64() / unloaded;
        smooth(&mut self.slowdown, slowdown, SLOWDOWN_GAIN);
        let timeout = sample
            .patience
            .map_or(f64::MAX, |it| it.length().as_secs_f64());
        let wait = UNMERGED_WAIT.max(UNMERGED_OF_UNLOADED * unloaded);
        let wait = wait.min(UNMERGED_OF_TIMEOUT * timeout) / unloaded;
        self.unmerged_wait = wait.min(self.unmerged_wait + GAIN);
        self.is_cheap = self.unloaded.is_cheap(entries);
        // Its entries may be costly, or it may have queued.
        let is_unknown = !self.unloaded.knows(entries) && !self.is_cheap && slowdown > QUEUE;
        let has_jumped = self
            .probes
            .has_jumped(sample, slowdown, self.jump_threshold());
        if has_jumped || is_unknown && !self.probes.is_under_way() {
            self.begin_probe(sample.now);
        }
        if self.probes.limit().is_some() {
            return self.group.pause();
        }
        self.group.learn(sample);
        self.add_to_round(sample, unloaded);
        self.learn_need(sample);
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
        gap.filter(|_| self.pressed && limit >= 2.0 && !self.is_open())
    }

    fn limit(&self) -> f64 {
        self.bounds
            .clamp(self.imposed_limit().unwrap_or_else(|| self.own_limit()))
    }

    fn limit_if_full(&self) -> f64 {
        let limit = self.limit();
        if self.pressed && self.bound || self.is_open() || self.imposed_limit().is_some() {
            return limit;
        }
        let more = (1.0 + IF_FULL * (limit - 1.0)).min(MAX_IF_FULL);
        let if_pressed = self.pressed_limit().min(self.target().round());
        self.bounds.clamp(if_pressed.max(limit + more))
    }

    fn limit_if_unmerged(&self) -> f64 {
        let limit = || match self.open {
            Some(_) => self.bounds.max(),
            None => self
                .limit_if_full()
                .max(self.bdp * (1.0 + self.unmerged_wait)),
        };
        self.bounds
            .clamp(self.imposed_limit().unwrap_or_else(limit))
    }

    fn is_rising(&self) -> bool {
        self.is_open() && !self.is_absent && self.own_limit() < self.bounds.max()
    }

    fn is_open(&self) -> bool {
        self.open.is_some()
    }

    fn spread(&self) -> Option<f64> {
        Some(self.own_limit())
    }

    fn entries(&self, timeout: Option<Duration>) -> RangeInclusive<u32> {
        let timeout = timeout.map_or(f64::INFINITY, |it| it.as_secs_f64());
        let cheap = if self.is_open() {
            1.0
        } else {
            self.unloaded.cheap_entries()
        };
        let by_model = self.unloaded.max_entries(timeout, self.largest);
        // The model may take the queue of other proxies for the cost of entries.
        let by_latency = self.largest
            * (IN_FLIGHT_OF_TIMEOUT * timeout / self.srtt.max(self.last_rtt)).min(MAX_STEP);
        cheap as u32..=by_model.max(by_latency) as u32
    }

    fn kind_left(&mut self) {
        if let Some(open) = &mut self.open {
            open.forget_latencies();
        }
    }

    fn for_other_kinds(&self) -> Option<Box<dyn Rule>> {
        let (min, max) = (self.bounds.min() as u32, self.bounds.max() as u32);
        Some(Box::new(Self::new(min, max)))
    }

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        self.open.as_ref().map_or(self.slowdown, Open::slowdown)
    }
}

#[cfg(test)]
mod tests;
