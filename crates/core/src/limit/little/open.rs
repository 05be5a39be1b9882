//! The limit until the upstream shows a queue. PURE.
//!
//! The limit stays at twice what was in flight beside a quick reply, so it doubles in each round in
//! which it binds. A queue is suspected when no reply has been quick for a while, as in CoDel
//! (RFC 8289). A longer path or costlier calls look the same, so a trial decides: it lowers the
//! number in flight for as long as that lowers the latency.

use std::time::{Duration, Instant};

use super::{
    super::rule::{Bounds, Sample},
    baseline::{Baseline, Level},
    unloaded::Unloaded,
};

/// The first limit.
const FIRST: f64 = 32.0;
/// A queue is suspected after so many slow replies in a row, over so many unloaded latencies. The
/// replies after a pause come all at once.
const SLOW_REPLIES: f64 = 8.0;
const SLOW_LATENCIES: f64 = 2.0;
/// Latency keeps rising if a queue is suspected twice within this time.
const RISES_WITHIN: Duration = Duration::from_secs(30);
/// A queue that was there from the start is part of the baseline. So a trial, which delays two round
/// trips, is also due once it adds less than so many seconds to the mean latency of all since the
/// start. Each trial puts the next off by the factor, up to so many round trips.
const TRIAL_COST: f64 = 100e-6;
const TRIAL_BACKOFF: f64 = 4.0;
const MAX_ROUNDS: f64 = 1_024.0;
/// It is due after so many if latency has risen, since the queue may be that of other proxies; if
/// calls have had to merge; or if the first reply was so much slower that the upstream was cold.
const SOON_ROUNDS: f64 = 4.0;
const COLD: f64 = 1.5;
/// If a round trip takes so many typical latencies, the upstream is idle in between, or most
/// permits are held by calls that others overtake, such as long polls.
const SPARSE: f64 = 3.0;
/// With fewer in flight than this, nothing is worth a trial.
const FEW: f64 = 2.5;
/// A reply that is quicker than the usual one by this factor has overtaken most others.
const OVERTAKES: f64 = 8.0;
/// A step of a trial takes two replies for each permit, and at least so many.
const STEP_REPLIES: f64 = 4.0;
/// The next step has fewer in flight by this factor.
const STEP_DOWN: f64 = 3.0;
/// Latency has fallen if it is below this fraction, and by more than so many standard errors.
const FALLEN: f64 = 0.85;
const ERRORS: f64 = 2.5;

/// What a trial has found out about an upstream that queues.
#[derive(Debug)]
pub(super) struct Queueing {
    pub(super) bdp: f64,
    pub(super) unloaded: Unloaded,
}

/// Slow replies in a row.
#[derive(Debug)]
struct Run {
    since: Instant,
    replies: f64,
    /// The sum of their unloaded latencies, in seconds.
    work: f64,
}

/// One step of a trial.
#[derive(Debug)]
struct Step {
    since: Instant,
    limit: f64,
    level: Level,
    failed: f64,
    unloaded: Unloaded,
    /// The step before, and what it found.
    above: Option<(Level, Queueing)>,
}

#[derive(Debug)]
pub(super) struct Open {
    bounds: Bounds,
    pub(super) limit: f64,
    baseline: Baseline,
    /// The latest replies outside trials.
    usual: Level,
    /// When the latest batch left that had a quick reply. Those before it met no queue either.
    quick: Option<Instant>,
    run: Option<Run>,
    step: Option<Step>,
    /// Round trips that count towards the next trial, since when, and how many it waits for.
    rounds: f64,
    since: Option<Instant>,
    due_rounds: f64,
    /// The first reply's latency in seconds.
    first: Option<f64>,
    has_tried: bool,
    /// When latency last rose, and whether it had risen shortly before that too.
    rose: Option<Instant>,
    keeps_rising: bool,
}

impl Open {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            limit: bounds.clamp(FIRST),
            baseline: Baseline::default(),
            usual: Level::default(),
            quick: None,
            run: None,
            step: None,
            rounds: 0.0,
            due_rounds: MAX_ROUNDS,
            first: None,
            since: None,
            has_tried: false,
            rose: None,
            keeps_rising: false,
        }
    }

    pub(super) fn slowdown(&self) -> f64 {
        self.baseline.slowdown(&self.usual)
    }

    /// The limit while a trial sets it.
    pub(super) fn trial_limit(&self) -> Option<f64> {
        self.step.as_ref().map(|step| step.limit)
    }

    /// They were those of other calls, so nothing is in doubt. A trial that has begun goes on.
    pub(super) fn forget_latencies(&mut self) {
        if self.step.is_none() {
            *self = Self {
                limit: self.limit,
                ..Self::new(self.bounds)
            };
        }
    }

    /// A batch showed no latency. A trial that gets little else is given up.
    pub(super) fn failed(&mut self, sample: &Sample) {
        self.step.take_if(|step| {
            step.failed += f64::from(u8::from(sample.sent >= step.since));
            step.failed > STEP_REPLIES * (step.limit + step.level.count)
        });
    }

    /// `is_slot` says whether other proxies may begin their trials now, too.
    pub(super) fn learn(&mut self, sample: &Sample, is_slot: bool) -> Option<Queueing> {
        if self.step.is_some() {
            return self.learn_step(sample);
        }
        self.usual.learn(sample);
        if let Some(unloaded) = self.baseline.learn(sample) {
            self.learn_slow(sample, unloaded);
        } else {
            // While a rise in latency is unexplained, the limit grows for full batches only.
            let is_in_doubt = self.has_tried && self.due_rounds <= SOON_ROUNDS;
            if !is_in_doubt || sample.is_pressed() {
                let twice = 2.0 * f64::from(sample.in_flight);
                self.limit = self.bounds.clamp(self.limit.max(twice));
            }
            (self.quick, self.run) = (self.quick.max(Some(sample.sent)), None);
        }
        if self.step.is_none() && self.is_due(sample, is_slot) {
            self.begin(sample.now, self.usual.in_flight / 2.0, None);
        }
        None
    }

    /// Whether it is time for a trial although replies are quick.
    fn is_due(&mut self, sample: &Sample, is_slot: bool) -> bool {
        let (rtt, typical) = (sample.rtt().as_secs_f64(), self.usual.typical());
        let was_cold = *self.first.get_or_insert(rtt) > COLD * typical;
        if !self.has_tried && (was_cold || sample.waited() && sample.entries > 1) {
            self.due_rounds = SOON_ROUNDS;
        }
        let elapsed = (sample.now - *self.since.get_or_insert(sample.now)).as_secs_f64();
        self.rounds += match OVERTAKES * rtt < typical {
            true => -1.0,
            false => 1.0 / self.usual.in_flight.max(sample.in_flight.into()),
        };
        if self.usual.in_flight < FEW || elapsed > SPARSE * typical * (self.rounds + 1.0) {
            (self.rounds, self.since) = (0.0, None);
            if self.has_tried {
                self.due_rounds = self.due_rounds.max(TRIAL_BACKOFF * SOON_ROUNDS);
            }
        }
        let cheap_rounds = (2.0 * typical / TRIAL_COST).max(TRIAL_BACKOFF * SOON_ROUNDS);
        let is_due = match self.has_tried {
            true => self.rounds >= self.due_rounds && is_slot,
            false => self.rounds >= self.due_rounds.min(cheap_rounds),
        };
        if is_due {
            let least = if self.has_tried { 0.0 } else { cheap_rounds };
            self.due_rounds = (TRIAL_BACKOFF * self.rounds).max(least).min(MAX_ROUNDS);
        }
        is_due
    }

    fn learn_slow(&mut self, sample: &Sample, unloaded: f64) {
        if self.quick.is_some_and(|quick| sample.sent < quick) {
            return;
        }
        let run = self.run.get_or_insert(Run {
            since: sample.now,
            replies: 0.0,
            work: 0.0,
        });
        run.replies += 1.0;
        run.work += unloaded;
        let span = (sample.now - run.since).as_secs_f64();
        if run.replies >= SLOW_REPLIES && span >= SLOW_LATENCIES * unloaded {
            // By Little's law, this many were at work.
            let at_work = (run.work / span).min(self.usual.in_flight / 2.0);
            let before = self.rose.replace(sample.now);
            self.keeps_rising = before.is_some_and(|at| sample.now - at < RISES_WITHIN);
            self.begin(sample.now, at_work, None);
            self.due_rounds = SOON_ROUNDS;
        }
    }

    fn begin(&mut self, now: Instant, limit: f64, above: Option<(Level, Queueing)>) {
        (self.run, self.rounds, self.since, self.has_tried) = (None, 0.0, None, true);
        self.step = Some(Step {
            since: now,
            limit: self.bounds.clamp(limit.floor()),
            level: Level::default(),
            failed: 0.0,
            unloaded: Unloaded::default(),
            above,
        });
    }

    fn learn_step(&mut self, sample: &Sample) -> Option<Queueing> {
        let step = self.step.as_mut()?;
        if sample.sent < step.since {
            return None;
        }
        step.level.learn(sample);
        (step.unloaded).learn(sample.entries.into(), sample.rtt().as_secs_f64());
        let is_over = |step: &mut Step| step.level.count >= STEP_REPLIES.max(2.0 * step.limit);
        let step = self.step.take_if(is_over)?;
        let (above, found) = step.above.unzip();
        let above = above.unwrap_or(self.usual);
        // Smaller batches may be quicker in proportion.
        let shrunk = (above.entries / step.level.entries).max(1.0);
        let ratio = shrunk * step.level.typical() / above.typical();
        let chance = (-ERRORS * step.level.error().hypot(above.error())).exp();
        if ratio > FALLEN.min(chance) || step.level.in_flight > FALLEN * above.in_flight {
            self.baseline = Baseline::of(self.usual);
            // Latency that keeps rising is a queue, although too little of it may be ours to show.
            let (bdp, unloaded) = (self.usual.in_flight, step.unloaded);
            return found.or(self.keeps_rising.then_some(Queueing { bdp, unloaded }));
        }
        let found = Queueing {
            bdp: (above.in_flight * ratio).max(1.0),
            unloaded: step.unloaded,
        };
        if step.limit <= self.bounds.min() {
            return Some(found);
        }
        self.begin(
            sample.now,
            step.limit / STEP_DOWN,
            Some((step.level, found)),
        );
        None
    }
}
