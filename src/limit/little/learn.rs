//! What the rule takes from each sample, and in which order. PURE.

use std::time::{Duration, Instant};

use super::{ALONE, Little, PRESS_GAIN, SOMETIMES, Sharing, Stage};
use crate::limit::{
    meter::Meter,
    rule::{Outcome, Rule, Sample, is_pressing},
};

/// Seconds of idleness after which the limit that was found under load is not trusted.
const IDLE: f64 = 10.0;
/// A round lasts at least this part of a latency. A group commit may answer more batches at once
/// than make a round, and these say nothing about throughput.
const SHORTEST: f64 = 0.5;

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
        let alone = f64::from(sample.in_flight) <= (self.bdp * ALONE).max(1.0);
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

    fn measure(&mut self, sample: &Sample) {
        let entries = f64::from(sample.entries);
        let unloaded = self.unloaded.latency(entries);
        match sample.is_pressed() {
            true => self.app_limited.pressed(),
            false => {
                let floor = self.light_limit();
                self.app_limited.learn(sample, &self.unloaded, floor);
            }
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
        if self.faults.is_absent(sample, self.srtt) {
            self.drains.break_off();
            return self.enter(Stage::Unavailable);
        }
        if self.stage == Stage::Unavailable && sample.outcome != Outcome::Unavailable {
            self.start_from(self.centre / 2.0, self.max);
        }
        if idle {
            self.resume();
        }
        if self.faults.is_congested(sample, self.srtt) {
            self.cut();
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
            return self.group_commit.pause();
        }
        if self.watch_light(sample) {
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
        if let Some(raised) = self.jump.limit() {
            return self.clamp(raised);
        }
        let full = self.full_limit();
        let explores = matches!(self.stage, Stage::Drain { .. } | Stage::Unavailable);
        if explores || self.pressed && self.bound {
            return full;
        }
        let light = self.clamp(self.app_limited.limit(self.light_limit()));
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

    fn bdp(&self) -> f64 {
        self.bdp
    }

    fn slowdown(&self) -> f64 {
        self.slowdown
    }
}
