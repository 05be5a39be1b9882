//! What the rule takes from each sample, and in which order. PURE.

use std::time::{Duration, Instant};

use super::{
    super::rule::{Outcome, Rule, Sample, is_pressing},
    CUT, Little, PRESS_GAIN, SOMETIMES, Sharing, Stage,
    goodput::Goodput,
    meter::Meter,
};

/// Seconds of idleness after which the limit that was found under load is not trusted.
const IDLE: f64 = 10.0;
/// A round lasts at least this part of a latency. A group commit may answer more batches at once
/// than make a round, and these say nothing about throughput.
const SHORTEST: f64 = 0.5;
/// Up to this part of the BDP in flight, a batch of a light load shows τ. With more, where latencies
/// scatter, a queue gets into τ, and from there into the BDP, which lets in a longer one.
const CLEAN: f64 = 0.6;
/// While callers do not press, the limit for a full batch is higher than that for others: by one batch,
/// and by this part of each further one, but by so many at most.
const IF_FULL: (f64, f64) = (0.25, 2.0);

impl Little {
    /// Smooths the latencies of stalls, too, so that a path that has become longer looks like
    /// a stall only once.
    fn smooth(&mut self, rtt: f64) {
        self.srtt += match self.srtt == 0.0 {
            true => rtt,
            false => 0.1 * (rtt - self.srtt),
        };
    }

    /// Whether callers press at least now and then.
    pub(super) fn presses(&self) -> bool {
        self.pressed || self.pressing > SOMETIMES
    }

    fn learn_latency(&mut self, sample: &Sample) {
        if self.drains.sent(sample) {
            return self.learn_drain(sample);
        }
        // While callers press only a drain is clean: others may be there. And in front of a
        // group commit a batch is never alone.
        let alone = f64::from(sample.in_flight) <= (self.bdp * CLEAN).max(1.0);
        let clean = alone && !self.presses() && !self.group_commit.is_seen();
        // Before START is over there will be no cleaner samples than the first few.
        if clean || self.unloaded.is_new() {
            self.learn_unloaded(sample);
        }
    }

    pub(super) fn learn_unloaded(&mut self, sample: &Sample) {
        let rtt = sample.rtt().as_secs_f64();
        self.unloaded.learn(f64::from(sample.entries), rtt);
    }

    /// How many samples make a round: enough to see each place in flight once or twice.
    fn round_samples(&self) -> u32 {
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        let slots = self.full_limit() as u32;
        match self.stage {
            Stage::Start(_) => slots.max(3) + 1,
            _ => slots.max(12) + 1,
        }
    }

    /// Whether the limit climbs the goodput at present, so that nothing else is to be learnt.
    fn climbs(&mut self, sample: &Sample) -> bool {
        let before = self.goodput.limit();
        match self.stage {
            Stage::Drain { .. } | Stage::Unavailable => self.goodput = Goodput::default(),
            Stage::Start(_) | Stage::Steady => self.goodput.learn(sample, self.bounds),
        }
        match (before, self.goodput.limit()) {
            (_, Some(_)) => {
                self.jump.break_off();
                self.crowd.break_off();
            }
            // The rest of the rule goes on from where the climb has ended.
            (Some(limit), None) if self.stage != Stage::Unavailable => {
                self.bdp = self.bdp.min(limit);
                self.app_limited.begin_at(limit);
                self.start_from(limit, self.bounds.max());
            }
            _ => return false,
        }
        true
    }

    /// The limit for a batch that `is_full`, or may still fill.
    fn limit_for(&self, is_full: bool) -> f64 {
        let full = self.full_limit();
        let is_absent = self.stage == Stage::Unavailable;
        let overruled = self
            .goodput
            .limit()
            .or(self.crowd.limit())
            .or(self.jump.limit());
        if let Some(limit) = overruled.filter(|_| !is_absent) {
            return self.clamp(limit);
        }
        if is_absent || matches!(self.stage, Stage::Drain { .. }) || self.pressed && self.bound {
            return full;
        }
        let light = self.clamp(self.app_limited.limit(self.light_limit()));
        // If callers press from the first batch on, START has to see it alone.
        if is_full && (!self.pressed || self.app_limited.has_learnt()) {
            let more = (1.0 + IF_FULL.0 * (light - 1.0)).min(IF_FULL.1);
            // START may have doubled past all that callers have.
            let full = match self.pressed {
                true => full,
                false => full.min(self.target().round()),
            };
            return self.clamp(full.max(light + more));
        }
        // A group commit answers many batches at once. Their callers come back together, and the
        // last batch that they fill leaves little behind, although on the whole callers press.
        let still_presses = self.bound && self.is_grouped();
        // What waits behind a single batch may just be filling another method's window, and takes
        // no place from what light callers have in flight.
        match self.pressed || still_presses {
            true => light.max(full),
            false => light,
        }
    }

    fn measure(&mut self, sample: &Sample) {
        let entries = f64::from(sample.entries);
        let unloaded = self.unloaded.latency(entries);
        if !sample.is_pressed() {
            let floor = self.light_limit();
            self.app_limited.learn(sample, &self.unloaded, floor);
        }
        if let Stage::Drain { .. } = self.stage {
            return self.group_commit.pause();
        }
        self.group_commit.learn(sample);
        let needed = self.round_samples();
        let round = self.round.get_or_insert_with(|| Meter::since(sample.now));
        round.add(sample, unloaded);
        if round.samples() >= needed
            && round.spans(SHORTEST)
            && let Some(round) = self.round.take()
        {
            self.end_round(sample.now, &round);
        }
    }
}

impl Rule for Little {
    fn learn(&mut self, sample: &Sample) {
        self.began.get_or_insert(sample.sent);
        self.turnaround.answered(sample.now);
        let idle = self.faults.idle_before(sample) > IDLE;
        let stalled = self.faults.ends_stall(sample, self.srtt);
        if idle || !matches!(sample.outcome, Outcome::Success | Outcome::Failed) {
            self.jump.break_off();
        }
        if idle {
            self.goodput = Goodput::default();
            self.crowd.break_off();
        }
        if self.faults.is_absent(sample, self.srtt) {
            self.crowd.break_off();
            self.drains.break_off();
            return self.enter(Stage::Unavailable);
        }
        if self.stage == Stage::Unavailable && sample.outcome != Outcome::Unavailable {
            self.start_from(self.centre / 2.0, self.bounds.max());
        }
        if idle {
            self.resume();
        }
        if self.faults.is_congested(sample, self.srtt) {
            self.cut();
            if sample.outcome == Outcome::Exhausted {
                self.goodput.cut(CUT, self.bounds);
            }
        }
        if self.climbs(sample) {
            return;
        }
        // A clock that stood still, or went back, shows no latency.
        if sample.outcome != Outcome::Success || sample.rtt().is_zero() {
            if self.drains.sent(sample) {
                // The drain would wait for this batch for ever, and hold L meanwhile.
                let explains_jump = self.drains.explains_jump();
                self.drains.break_off();
                if explains_jump {
                    // Another has to, or L falls as if the longer path were a queue.
                    self.drains.plan_now(sample.now);
                }
                self.stop_holding(sample.now);
            }
            return; // its latency says nothing of the work
        }
        self.smooth(sample.rtt().as_secs_f64());
        if stalled {
            self.round = None;
            self.crowd.pause(sample.now);
            return self.group_commit.pause();
        }
        if self.keeps_with_crowd(sample) || self.watch_light(sample) {
            return;
        }
        self.compare(sample);
        self.watch_slots(sample.now);
        self.learn_latency(sample);
        self.measure(sample);
    }

    fn align(&mut self, origin: Instant) {
        self.drains.align(origin);
    }

    fn leaves(&mut self, now: Instant, entries: u32, backlog: u64) {
        self.pressed = is_pressing(entries, backlog);
        self.turnaround.leaves(now, self.pressed, self.srtt);
        self.pressing += PRESS_GAIN * (f64::from(u8::from(self.pressed)) - self.pressing);
        self.leaves_in_drain(now);
    }

    fn gap(&self) -> Option<Duration> {
        let limit = self.limit();
        let paces = self.pressed && limit >= 2.0 && self.sharing != Sharing::Alone;
        self.group_commit.gap(self.srtt / limit).filter(|_| paces)
    }

    fn limit(&self) -> f64 {
        self.limit_for(false)
    }

    fn limit_if_full(&self) -> f64 {
        self.limit_for(true)
    }

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        self.slowdown
    }
}
