//! The limit while callers are turned away whose deadlines leave little more time than an answer
//! takes. PURE.
//!
//! Hardly any of them can wait here, so it seems as if none pressed. More in flight may serve more of
//! them; but one batch too many makes every answer late, and the upstream works for nobody. No
//! formula in τ says where that is. So the limit climbs the *goodput* G itself, the entries a second
//! that are answered in time: it tries a neighbouring limit L′ for a round, and keeps the higher
//! of the two if
//!
//! ```text
//! ln(G′/G) / ln(L′/L) > e* + k·p        p: the part of the answers that come too late
//! ```
//!
//! Without the last term, sidecars that share an upstream would outbid each other: each gains by
//! sending more for as long as any answer comes in time. With it they stop where about one in k is
//! late. This is the penalty on loss in the utility of PCC (Dong et al., NSDI 2015).

use super::{
    super::rule::{Bounds, HeldBack, Outcome, Sample},
    meter::Meter,
};

/// Deadlines are tight if callers wait for less than so many latencies.
const TIGHT: f64 = 4.0;
/// There is an overload if callers were turned away before this part of a round's batches. It lasts
/// while at least the second part of them is late, too: nobody waits for those.
const OVERLOAD: (f64, f64) = (0.3, 0.1);
/// It is over after so many rounds without it.
const CALM: u8 = 2;
/// A round lasts at least so many seconds: two of the periods in which Linux gives a container its
/// part of the CPU. Within a period it may stand still.
const SHORTEST: f64 = 0.2;
/// A round has at least so many answers.
const ANSWERS: u32 = 4;
/// e* and k.
const KNEE: f64 = 0.1;
const PENALTY: f64 = 3.0;
/// The least and the largest step, in the logarithm of the limit.
const STEP: (f64, f64) = (0.12, 0.5);
/// A step counts as at most this large in the quotient above. From one batch to two, a few percent
/// more are worth it.
const LEVER: f64 = 0.3;
/// If this part of the answers is late, the limit falls without a trial. A trial ends at once if so
/// many more are.
const TOO_LATE: f64 = 0.4;
/// After a trial in vain the limit holds still for so many rounds, times the part of the goodput that
/// the trial has lost. So trials cost a fiftieth of it.
const COST: f64 = 50.0;
/// The rounds for which it holds still after it fell, and at most.
const HOLD: (f64, f64) = (8.0, 40.0);
/// Goodput that falls below this part under the same limit means that the upstream has changed.
const CHANGED: f64 = 0.7;

/// What the answers under one limit amount to.
#[derive(Debug)]
struct Round {
    meter: Meter,
    late: f64,
    /// Σ of the seconds for which callers wait, over the latency; none counts as more than twice
    /// [`TIGHT`].
    patience: f64,
    most_in_flight: u32,
}

impl Round {
    fn add(&mut self, sample: &Sample) {
        let before = self.meter.samples();
        self.meter.add(sample, None);
        if self.meter.samples() > before {
            self.late += f64::from(u8::from(sample.is_too_late()));
            self.patience += latencies_waited(sample).min(2.0 * TIGHT);
            self.most_in_flight = self.most_in_flight.max(sample.in_flight);
        }
    }

    fn mean(&self, sum: f64) -> f64 {
        sum / f64::from(self.meter.samples().max(1))
    }

    fn under(&self, limit: f64) -> Point {
        let late = self.mean(self.late);
        let goodput = self.meter.throughput() * (1.0 - late);
        Point {
            limit,
            goodput: goodput.max(f64::MIN_POSITIVE),
            late,
        }
    }
}

/// For how many of its latencies the callers of a batch wait.
fn latencies_waited(sample: &Sample) -> f64 {
    let patience = sample.patience.map(|patience| patience.length());
    patience.map_or(f64::INFINITY, |it| it.div_duration_f64(sample.rtt()))
}

/// A limit in whole batches, and G and p under it.
#[derive(Clone, Copy, Debug)]
struct Point {
    limit: f64,
    goodput: f64,
    late: f64,
}

/// Where the climb stands.
#[derive(Debug)]
struct Climb {
    base: Point,
    /// The limit that is being tried.
    trial: Option<f64>,
    /// The next step, in the logarithm of the limit; downwards if it is negative.
    step: f64,
    /// Rounds until the next trial.
    hold: f64,
}

impl Climb {
    fn limit(&self) -> f64 {
        self.trial.unwrap_or(self.base.limit)
    }

    /// Whether a higher limit is being tried, and makes far more answers late.
    fn is_past_the_edge(&self, late: f64) -> bool {
        self.limit() > self.base.limit && late > self.base.late + TOO_LATE
    }

    /// Learns from a round in which at most `used` batches were in flight.
    fn learn(&mut self, seen: Point, used: f64, bounds: Bounds) {
        let can_fall = seen.limit > bounds.min();
        if seen.late > TOO_LATE && can_fall && seen.limit <= self.base.limit {
            let limit = seen.limit.min(used) * (1.0 - seen.late / 4.0);
            let limit = bounds.clamp(limit.floor());
            self.base = Point { limit, ..seen };
            (self.trial, self.step, self.hold) = (None, STEP.0, HOLD.0);
            return;
        }
        let goes_on = match self.trial {
            Some(_) => self.judge(seen, used),
            None => self.rest(seen, used),
        };
        self.trial = goes_on.then(|| self.next(bounds)).flatten();
    }

    /// Ends a trial. Returns whether its limit is kept.
    fn judge(&mut self, seen: Point, used: f64) -> bool {
        let (base, (least, largest)) = (self.base, STEP);
        let lever = (seen.limit / base.limit).ln();
        let elasticity = (seen.goodput / base.goodput).ln() / lever.clamp(-LEVER, LEVER);
        let is_better = match lever > 0.0 {
            true => elasticity > KNEE + PENALTY * seen.late && used > base.limit,
            false => elasticity <= KNEE + PENALTY * base.late,
        };
        let is_past = self.is_past_the_edge(seen.late);
        if is_better && !is_past {
            let step = (largest * elasticity.abs()).clamp(least, largest);
            self.step = step.min(2.0 * self.step.abs()).copysign(lever);
            self.base = seen;
            return true;
        }
        if self.step.abs() > 1.5 * least && (seen.limit - base.limit).abs() > 1.0 {
            // The best limit may lie in between.
            self.step = (self.step.abs() / 3.0).max(least).copysign(lever);
        } else {
            let lost = 1.0 - seen.goodput / base.goodput;
            let lost = if is_past { lost.max(TOO_LATE) } else { lost };
            self.step = least.copysign(-lever);
            self.hold = (COST * lost).clamp(1.0, HOLD.1);
        }
        false
    }

    /// Learns from a round without a trial. Returns whether it is time for one.
    fn rest(&mut self, seen: Point, used: f64) -> bool {
        let base = &mut self.base;
        if seen.goodput < CHANGED * base.goodput {
            let is_later = seen.late > base.late + OVERLOAD.1;
            self.step = if is_later { -STEP.0 } else { STEP.0 };
            (self.hold, base.goodput) = (0.0, seen.goodput);
        }
        base.limit = base.limit.min(used);
        base.goodput = base.goodput.midpoint(seen.goodput);
        base.late = base.late.midpoint(seen.late);
        self.hold -= 1.0;
        self.hold < 0.0
    }

    /// The limit to try next, at least one batch away; `None` at a bound, where the climb turns.
    fn next(&mut self, bounds: Bounds) -> Option<f64> {
        let from = self.base.limit;
        let batches = (from * self.step.exp_m1()).abs().round().max(1.0);
        let to = bounds.clamp(from + batches.copysign(self.step));
        let moves = (to - from).abs() >= 1.0;
        if !moves {
            self.step = -self.step;
        }
        moves.then_some(to)
    }
}

/// Finds the limit with the most goodput, while there is an overload and deadlines are tight.
#[derive(Debug, Default)]
pub(super) struct Goodput {
    round: Option<Round>,
    climb: Option<Climb>,
    /// Rounds in a row without such an overload.
    calm: u8,
}

impl Goodput {
    /// The limit, while it climbs.
    pub(super) fn limit(&self) -> Option<f64> {
        self.climb.as_ref().map(Climb::limit)
    }

    /// The upstream says that it has no resources left.
    pub(super) fn cut(&mut self, factor: f64, bounds: Bounds) {
        if let Some(climb) = &mut self.climb {
            climb.base.limit = bounds.clamp((climb.base.limit * factor).floor());
            (climb.trial, climb.hold, self.round) = (None, 1.0, None);
        }
    }

    /// Learns from a finished batch.
    pub(super) fn learn(&mut self, sample: &Sample, bounds: Bounds) {
        let may_begin = sample.held_back == HeldBack::Callers && latencies_waited(sample) < TIGHT;
        let matters = may_begin || self.round.is_some() || self.climb.is_some();
        if !matters || sample.outcome != Outcome::Success && !sample.is_too_late() {
            return;
        }
        let round = self.round.get_or_insert_with(|| Round {
            meter: Meter::since(sample.now),
            late: 0.0,
            patience: 0.0,
            most_in_flight: 1,
        });
        round.add(sample);
        let climb = self.climb.as_ref();
        let is_past = climb.is_some_and(|climb| climb.is_past_the_edge(round.mean(round.late)));
        let answers = round.meter.samples();
        let is_over = answers > round.most_in_flight && round.meter.seconds() >= SHORTEST;
        let has_ended = answers >= ANSWERS && (is_past || is_over);
        if let Some(round) = self.round.take_if(|_| has_ended) {
            self.end_round(&round, bounds);
        }
    }

    fn end_round(&mut self, round: &Round, bounds: Bounds) {
        let used = bounds.clamp(f64::from(round.most_in_flight));
        let seen = round.under(self.limit().unwrap_or(used));
        let lasts = self.climb.is_some() && seen.late >= OVERLOAD.1;
        let is_overload = round.meter.refused() >= OVERLOAD.0 || lasts;
        if !is_overload || round.mean(round.patience) >= TIGHT {
            self.calm = self.calm.saturating_add(1);
            self.climb.take_if(|_| self.calm >= CALM);
            return;
        }
        self.calm = 0;
        let climb = self.climb.get_or_insert(Climb {
            base: seen,
            trial: None,
            step: STEP.1,
            hold: 0.0,
        });
        climb.learn(seen, used, bounds);
    }
}

#[cfg(test)]
mod tests;
