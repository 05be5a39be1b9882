//! What the rule does when latencies jump. PURE.
//!
//! While callers press, more in flight would only move their queue upstream, so a drain finds out
//! why (`drain.rs`); and so it does if the throughput falls (`fluctuation.rs`). While they do not,
//! a probe with a higher limit does (`jump.rs`), and a drain only if that has found nothing.

use std::time::Instant;

use super::{
    super::rule::{Rule, Sample},
    Little, Sharing, Stage,
    drain::{Found, SLOTS},
    jump::Longer,
    meter::Meter,
};

/// The weight of the newest round in the usual slowdown.
const USUAL_GAIN: f64 = 0.1;
/// Latencies have jumped if the slowdown exceeds the usual one by this factor, and by more
/// than latencies scatter, for this many rounds in a row. The factor is larger than that by which
/// all raise their limits in a part of each second (`elasticity.rs`).
const JUMP: (f64, u8) = (1.6, 2);
/// START may take L this many times as far as the path was found to be longer: by a probe, and by a
/// drain.
const ROOM: (f64, f64) = (2.0, 4.0);
/// Over a longer path a drain takes as long as the batches before it, to within this much in the
/// logarithm.
const AS_LONG: f64 = 0.2;
/// Up to this usual slowdown there can hardly be others: each of them would keep a batch waiting.
const FEW: f64 = 1.7;
/// At this slowdown by the new τ there still is a queue.
const STILL_QUEUES: f64 = 1.4;

impl Little {
    /// Learns the usual slowdown. Returns whether latencies have jumped, and L stays until it is
    /// clear why: a longer path needs more in flight, and looks as if less were enough.
    pub(super) fn watch_latency(&mut self, now: Instant, round: &Meter) -> bool {
        let (has_jumped, has_fallen) = (self.has_jumped(round), self.watch_throughput(round));
        if (has_jumped || has_fallen) && self.drains.slots_seen() >= SLOTS {
            self.has_fallen = !has_jumped;
            self.drains.plan_now(now);
        }
        let slowdown = round.slowdown().unwrap_or(1.0);
        self.usual_slowdown += match self.usual_slowdown == 0.0 {
            true => slowdown,
            false => USUAL_GAIN * (slowdown - self.usual_slowdown),
        };
        (1..=JUMP.1).contains(&self.jumps) || self.drains.explains_jump()
    }

    /// Whether latencies have jumped, although L has not.
    fn has_jumped(&mut self, round: &Meter) -> bool {
        let (factor, rounds) = JUMP;
        let least = factor * (1.0 + self.unloaded.deviation()) * self.usual_slowdown;
        let jumped = self.usual_slowdown > 0.0
            && self.sharing != Sharing::WithOthers
            && round.slowdown().is_some_and(|slowdown| slowdown > least);
        self.jumps = match jumped {
            true => self.jumps.saturating_add(1),
            false => 0,
        };
        self.jumps == rounds
    }

    /// Whether the throughput has fallen, and a longer path may be why. Among others it is their
    /// coming and going.
    fn watch_throughput(&mut self, round: &Meter) -> bool {
        if !self.bound {
            self.fluctuation.pause();
        }
        let counts = self.bound && self.stage == Stage::Steady && !self.drains.explains_jump();
        let has_fallen = counts && self.fluctuation.learn(round);
        let is_slower = self.slowdown > self.usual_slowdown;
        let seems_alone = match self.sharing {
            Sharing::Alone => true,
            Sharing::Unknown => self.usual_slowdown <= FEW && self.drains.is_proven(),
            Sharing::WithOthers => false,
        };
        has_fallen && is_slower && seems_alone && !self.is_grouped()
    }

    /// A drain that we made alone has taken longer than τ.
    pub(super) fn found_longer(&mut self, found: Found) {
        let slowdown = self.slowdown / found.unloaded;
        if self.has_fallen && slowdown.ln().abs() > AS_LONG {
            // Others may have come. They drain at the next slot, too.
            return self.drains.plan_slot();
        }
        self.unloaded.becomes(found.entries, found.rtt);
        if let Some(work_rate) = self.work_rate
            && slowdown > STILL_QUEUES
            && !self.is_grouped()
        {
            // The upstream has become slower, and START would only make its queue longer.
            self.bdp = work_rate * found.unloaded;
            (self.usual_slowdown, self.jumps) = (slowdown, 0);
            return self.drains.doubt();
        }
        if !self.bound {
            // As much as before has to pass over the longer path.
            self.bdp *= found.unloaded;
        }
        self.start_from(self.centre, ROOM.1 * found.unloaded * self.centre);
    }

    /// Looks for a jump under a light load. Returns whether this batch has jumped, or was answered
    /// during a probe, so that nothing else is to be learnt from it.
    pub(super) fn watch_light(&mut self, sample: &Sample) -> bool {
        let entries = f64::from(sample.entries);
        let Some(unloaded) = self.unloaded.latency(entries) else {
            return false;
        };
        let slowdown = sample.rtt().as_secs_f64() / unloaded;
        if self.jump.limit().is_some() {
            if let Some(longer) = self.jump.probe(sample, slowdown) {
                self.unloaded.becomes(entries, longer.factor * unloaded);
                self.go_farther(longer);
            }
        } else if self.bound || self.is_grouped() {
            self.jump.break_off();
        } else if self.unloaded.knows(entries) && !matches!(self.stage, Stage::Drain { .. }) {
            let (scatter, limit) = (self.unloaded.deviation(), self.limit());
            self.jump.watch(sample, slowdown, scatter, limit);
        } else {
            return false;
        }
        if self.jump.limit().is_some() {
            self.round = None;
            self.app_limited.pause();
            self.group_commit.pause();
        }
        self.jump.is_open(sample.now)
    }

    /// As much as before has to pass over a longer path.
    fn go_farther(&mut self, Longer { factor, limit }: Longer) {
        self.app_limited.begin_at(limit);
        self.jumps = 0;
        if self.bdp > 0.0 {
            self.bdp = (self.bdp * factor).min(limit.max(self.bdp));
            self.start_from(limit, ROOM.0 * factor * self.centre);
        }
    }
}
