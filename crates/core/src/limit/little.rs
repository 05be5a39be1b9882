//! The default rule: Little's law turns throughput and the unloaded latency into a limit. PURE.
//!
//! Little's law is `X·R = L` (throughput × latency = in flight). Let `τ(n) = α + β·n` (seconds)
//! be the unloaded latency of a batch of n entries (`unloaded.rs`). Then the bandwidth-delay
//! product `BDP = Σ τ(n_i) / elapsed` is how many batches the network path and the upstream
//! hold without a queue, and the slowdown is `W = Σ rtt_i / Σ τ(n_i)`. Both are dimensionless,
//! so a larger batch is not mistaken for congestion. The limit is
//!
//! ```text
//! L = θ·(BDP + u) + z·c·(BDP − 1)/√BDP + δ
//! ```
//!
//! θ is a little more than 1, and δ is the batch that waits so that the upstream never has to.
//! u is how many permits are unused because a busy machine takes its time to send the next batch
//! (`turnaround.rs`). The middle term is room for latencies that scatter by the part c
//! (`little/formula.rs`).
//!
//! As long as nothing queues (W = 1), L grows by 1.3 or θ each round. Once something does,
//! `BDP = L/W`, and if c and u are 0, `L = δ / (1 − θ/W)` follows from W alone. Several sidecars
//! that share an upstream see the same W, so each ends up with the same L, whatever it had
//! before, and none has to know of the others.
//!
//! This needs a true τ. It is measured in drains (`drain.rs`), which all who share the upstream
//! make at the same moments. Three kinds of upstream need more than the formula gives them, or
//! less:
//!
//! - Where more in flight carries more although latency grows, the elasticity of throughput
//!   raises θ (`elasticity.rs`).
//! - A group commit takes all batches that wait in one sync, which shows in answers that come
//!   together (`group_commit.rs`).
//! - Where many sidecars share the upstream, τ is never seen without their batches. They would
//!   count as scatter, so the room for it is left out there (`little/draining.rs`). If they are
//!   so many that one batch from each keeps it busy, they keep to one (`crowd.rs`).
//!
//! The rule begins with START, which doubles the limit until throughput stops growing
//! (`slow_start.rs`). All of this applies while callers press: at least as much waits behind a
//! batch as is in it. While they do not, `app_limited.rs` gives the limit; and `goodput.rs`
//! does while they are turned away because their deadlines leave no time to wait.

use std::time::Instant;

use self::{
    app_limited::AppLimited,
    crowd::Crowd,
    drain::{Drains, Purpose},
    elasticity::{Dither, THETA},
    faults::Faults,
    fluctuation::Fluctuation,
    goodput::Goodput,
    group_commit::GroupCommit,
    jump::Jump,
    meter::Meter,
    slow_start::{SlowStart, Verdict},
    turnaround::Turnaround,
    unloaded::Unloaded,
};
use super::rule::Bounds;

/// The slowdown at which START stops, unless throughput still grows and is not taken from others.
const START_SLOWDOWN: f64 = 2.0;
/// A slowdown so low that τ must be wrong: the samples behind it had waited for something
/// else, a connection or a cold upstream.
const TOO_FAST: f64 = 0.5;
/// The limit was binding in a round if at least this part of its batches left as much behind.
const BOUND: f64 = 0.6;
/// Callers press now and then if it is at least this part.
const SOMETIMES: f64 = 0.2;
/// The weight of the newest batch in that part.
const PRESS_GAIN: f64 = 0.1;
/// The limit before the first sample: one, so that the first batches meet no other of ours.
const FIRST_LIMIT: f64 = 1.0;
/// The factor on the limit when the upstream says that it has no resources left.
const CUT: f64 = 0.7;
/// The weight of the newest round in the BDP.
const BDP_GAIN: f64 = 0.2;
/// The slowdown from which on there surely is a queue, even if nobody presses.
const QUEUES: f64 = 1.5;
/// The factors by which L may fall and rise at most in one round …
const ROUND_STEP: (f64, f64) = (0.7, 1.25);
/// … and how far it may rise where it surely has to: in front of a group commit, or if nothing
/// queues.
const FAST_STEP: f64 = 2.0;
/// Below this slowdown nothing queues at all, although callers press. L then grows by this factor.
const NO_QUEUE: (f64, f64) = (1.1, 1.3);
/// What is added to L, before it is cut to a whole number, changes by this from round to round.
/// It is the golden ratio, which spreads the values evenly.
const ROUNDING: f64 = 0.618_034;

/// What the rule is doing at present.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// Doubles the limit each round, until throughput stops growing.
    Start(SlowStart),
    /// Follows the formula.
    Steady,
    /// Holds back until hardly anything of ours is in flight, and then sends a few batches
    /// that meet no queue. After that, and not before `until`, resumes what it interrupted.
    Drain {
        alone: f64,
        left: u32,
        /// Batches that leave before this moment do not count yet.
        from: Instant,
        until: Instant,
        /// Nothing follows its batches until they are answered, or until this moment.
        holds: Option<Instant>,
        interrupted: Option<SlowStart>,
    },
    /// Nobody answers: sends one batch at a time, to find out when somebody does.
    Unavailable,
}

/// Whose the queue at the upstream is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sharing {
    Unknown,
    Alone,
    WithOthers,
}

/// The default rule: finds the limit by Little's law.
#[derive(Debug)]
pub struct Little {
    bounds: Bounds,
    /// L before it is rounded.
    centre: f64,
    stage: Stage,
    /// θ.
    theta: f64,
    dither: Dither,
    bdp: f64,
    unloaded: Unloaded,
    /// What was known of τ before the last drain.
    unloaded_before: Unloaded,
    /// What was known of it when the first round of START ended.
    unloaded_first: Option<Unloaded>,
    group_commit: GroupCommit,
    turnaround: Turnaround,
    /// u: how many permits are unused on average, although callers press.
    unused: f64,
    /// Smoothed rtt, seconds.
    srtt: f64,
    slowdown: f64,
    /// The usual slowdown.
    usual_slowdown: f64,
    /// Rounds in a row whose slowdown was far above the usual one.
    jumps: u8,
    jump: Jump,
    fluctuation: Fluctuation,
    /// Whether the drain that is planned or under way is to tell why the throughput has fallen.
    has_fallen: bool,
    /// The BDP by the latest round alone, if callers pressed in it.
    work_rate: Option<f64>,
    /// Rounds in a row in which they pressed and nothing queued.
    unqueued: u8,
    drains: Drains,
    sharing: Sharing,
    /// When we last asked whose the queue is, and for how many seconds the answer holds.
    asked: Option<Instant>,
    patience: f64,
    /// When a drain last found τ too long or too short.
    was_wrong: Option<Instant>,
    began: Option<Instant>,
    round: Option<Meter>,
    /// Whether a round has ended since the last drain, and whether callers pressed in it.
    measured: bool,
    bound: bool,
    rounding: f64,
    faults: Faults,
    /// Whether callers pressed when the last batch was sent.
    pressed: bool,
    /// The part of the latest batches behind which they did.
    pressing: f64,
    app_limited: AppLimited,
    goodput: Goodput,
    crowd: Crowd,
}

impl Little {
    /// A rule that has seen nothing yet.
    #[must_use]
    pub fn new(min: u32, max: u32) -> Self {
        let bounds = Bounds::new(min, max);
        Self {
            bounds,
            centre: bounds.clamp(FIRST_LIMIT),
            stage: Stage::Start(SlowStart::up_to(bounds.max())),
            theta: THETA.0,
            dither: Dither::default(),
            bdp: 0.0,
            unloaded: Unloaded::default(),
            unloaded_before: Unloaded::default(),
            unloaded_first: None,
            group_commit: GroupCommit::default(),
            turnaround: Turnaround::default(),
            unused: 0.0,
            srtt: 0.0,
            slowdown: 0.0,
            usual_slowdown: 0.0,
            jumps: 0,
            jump: Jump::default(),
            fluctuation: Fluctuation::default(),
            has_fallen: false,
            work_rate: None,
            unqueued: 0,
            drains: Drains::new(),
            sharing: Sharing::Unknown,
            asked: None,
            patience: draining::PATIENCE.0,
            was_wrong: None,
            began: None,
            round: None,
            measured: false,
            bound: false,
            rounding: 0.0,
            faults: Faults::default(),
            pressed: false,
            pressing: 0.0,
            app_limited: AppLimited::new(1.0, bounds.max()),
            goodput: Goodput::default(),
            crowd: Crowd::default(),
        }
    }

    fn clamp(&self, limit: f64) -> f64 {
        self.bounds.clamp(limit)
    }

    /// Whether the upstream commits in groups. Among many sidecars, batches of ours that stand
    /// one behind the other in a queue look like a group, too.
    fn is_grouped(&self) -> bool {
        self.group_commit.is_sure()
            || self.sharing != Sharing::WithOthers && self.group_commit.is_seen()
    }

    /// The limit while callers press.
    fn full_limit(&self) -> f64 {
        match self.stage {
            Stage::Start(_) => self.centre,
            Stage::Drain {
                left: 0,
                holds: Some(_),
                ..
            } => self.bounds.min(),
            Stage::Drain { alone, .. } => self.clamp(alone.floor()),
            Stage::Steady if self.dither.is_high() => self.clamp(Dither::above(self.centre)),
            // Among others a batch more or less is a large part of a share. The rounding
            // varies, so that all have the same on average.
            Stage::Steady if self.sharing != Sharing::Alone => {
                self.clamp((self.centre + self.rounding).floor())
            }
            Stage::Steady => self.clamp(self.centre.round()),
            Stage::Unavailable => 1.0,
        }
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.round = None;
    }

    /// Starts doubling again, from `limit` up to `most`.
    fn start_from(&mut self, limit: f64, most: f64) {
        self.centre = self.clamp(limit);
        self.drains.renew();
        self.unloaded_first = None;
        self.usual_slowdown = 0.0;
        self.fluctuation.pause();
        self.enter(Stage::Start(SlowStart::up_to(self.clamp(most))));
    }

    fn cut(&mut self) {
        let limit = self.centre.min(self.crowd.limit().unwrap_or(self.centre));
        self.centre = self.clamp(limit * CUT);
        self.crowd.break_off();
        self.bdp *= CUT;
        self.app_limited.cut(CUT);
        self.drains.break_off();
        self.enter(Stage::Steady);
    }

    /// Nothing was sent for long: τ and θ stay, but not the limit of a burst.
    fn resume(&mut self) {
        if self.bdp > 0.0 {
            self.centre = self.clamp(self.target().min(self.centre));
            self.drains.break_off();
            self.enter(Stage::Steady);
        }
    }

    fn end_round(&mut self, now: Instant, round: &Meter) {
        (self.measured, self.bound) = (true, round.pressed() >= BOUND);
        self.work_rate = self.bound.then(|| round.work_rate());
        if self.bound {
            self.unused = round.batches() * self.turnaround.seconds();
        }
        if let Some(slowdown) = round.slowdown() {
            self.slowdown = slowdown;
            if slowdown < TOO_FAST && self.bound {
                self.unloaded = Unloaded::default();
                self.unloaded.learn(round.mean_entries(), round.latency());
                self.bdp *= slowdown;
                return self.enter(self.stage);
            }
        }
        // While START doubles the limit, latencies grow with it. And without a BDP no drain can
        // tell why they have jumped.
        let doubles = matches!(self.stage, Stage::Start(_)) && self.usual_slowdown == 0.0;
        let tells = self.bdp > 0.0 && !(doubles && self.bound);
        let is_held = tells && self.watch_latency(now, round);
        match self.stage {
            Stage::Start(_) if is_held => self.enter(self.stage),
            // The load is less than the limit. If it queues all the same, START went too far.
            Stage::Start(_) if !self.bound => {
                if self.bdp == 0.0 {
                    // If callers begin to press, the doublings begin with what is in flight by then.
                    let in_flight = round.batches() * round.latency();
                    self.centre = self.clamp(self.app_limited.limit(0.0).min(in_flight).floor());
                }
                if self.slowdown <= START_SLOWDOWN || self.bdp == 0.0 {
                    return self.enter(self.stage);
                }
                self.theta = THETA.0;
                self.centre = self.clamp(self.target().min(self.centre));
                self.enter(Stage::Steady);
            }
            Stage::Start(slow_start) => self.end_start_round(now, round, slow_start),
            Stage::Steady => self.end_steady_round(now, round, is_held),
            Stage::Drain { .. } | Stage::Unavailable => {}
        }
    }

    fn end_start_round(&mut self, now: Instant, round: &Meter, mut slow_start: SlowStart) {
        self.bdp = self.bdp.max(round.work_rate());
        self.unloaded_first.get_or_insert(self.unloaded);
        let known = self.unloaded.knows(round.mean_entries());
        let slowdown = round.slowdown().filter(|_| known).unwrap_or(1.0);
        let verdict = slow_start.round(self.centre, round, slowdown);
        let congested = !self.is_grouped() && slowdown > START_SLOWDOWN && verdict != Verdict::Grew;
        let most = slow_start.max().min(self.group_commit.demand());
        if verdict == Verdict::Flat || congested || self.centre >= most {
            self.theta = THETA.0;
            if slow_start.paid() > self.target() {
                self.theta = self.theta_for(slow_start.paid()).clamp(THETA.0, THETA.1);
            }
            self.centre = self.clamp(self.target().min(2.0 * self.centre));
            return self.drain(now, None, Purpose::Slot);
        }
        self.centre = self.clamp((self.centre * 2.0).min(slow_start.max()));
        self.enter(Stage::Start(slow_start));
    }

    fn end_steady_round(&mut self, now: Instant, round: &Meter, is_held: bool) {
        let slowdown = round.slowdown().unwrap_or(1.0);
        // A load below the limit does not show what the upstream can carry. But if callers press
        // now and then, and it queues, half of them wait there and the others here.
        let too_high = round.pressed() >= SOMETIMES && slowdown > self.theta;
        // If the limit lets all callers wait upstream, none presses, and their queue stands there.
        let stands = slowdown.min(self.usual_slowdown) > QUEUES
            && round.work_rate() < self.bdp
            && !self.is_grouped();
        if !is_held && (self.bound || too_high || stands) {
            self.bdp += BDP_GAIN * (round.work_rate() - self.bdp);
            let centre = self.centre;
            self.follow(slowdown);
            if !self.bound {
                self.centre = self.centre.min(centre);
            }
        }
        if is_held {
            // It may have been the limit itself, growing while nothing seemed to queue.
            self.centre = self.clamp(self.centre.min(self.target()));
        }
        self.rounding = (self.rounding + ROUNDING).fract();
        if self.bound {
            self.ask_whose(now);
        }
        self.enter(Stage::Steady);
    }

    /// Moves L to where the formula has it, but not too fast.
    fn follow(&mut self, slowdown: f64) {
        let (least, factor) = NO_QUEUE;
        self.unqueued = match slowdown < least && self.bound {
            true => self.unqueued.saturating_add(1),
            false => 0,
        };
        // Among others one round may fall into their drain.
        if slowdown < least && (self.sharing != Sharing::WithOthers || self.unqueued > 1) {
            let target = self.target().max(factor * self.centre);
            self.centre = self.clamp(target.min(FAST_STEP * self.centre));
            return;
        }
        let (down, up) = ROUND_STEP;
        let up = if self.is_grouped() { FAST_STEP } else { up };
        let target = self.target();
        self.centre = self.clamp(target.clamp(self.centre * down, self.centre * up));
    }
}

mod app_limited;
mod cross_traffic;
mod crowd;
mod crowding;
mod dispersion;
mod drain;
mod draining;
mod elasticity;
mod faults;
mod fluctuation;
mod formula;
mod goodput;
mod group_commit;
mod jump;
mod jumping;
mod learn;
mod meter;
mod slots;
mod slow_start;
mod turnaround;
mod unloaded;

#[cfg(test)]
mod tests;
