//! What the rule does when latencies jump. PURE.
//!
//! While callers press, more in flight would only move their queue upstream, so a drain finds out
//! why (`drain.rs`). While they do not, a probe with a higher limit does (`jump.rs`), and a drain
//! only if that has found nothing.

use std::time::Instant;

use super::{Little, Sharing, Stage};
use crate::limit::{
    drain::SLOTS,
    jump::Longer,
    meter::Meter,
    rule::{Rule, Sample},
};

/// The weight of the newest round in the usual slowdown.
const USUAL_GAIN: f64 = 0.1;
/// Latencies have jumped if the slowdown exceeds the usual one by this factor, and by more
/// than latencies scatter, for this many rounds in a row. The factor is larger than that by which
/// all raise their limits in a part of each second (`elasticity.rs`).
const JUMP: (f64, u8) = (1.6, 2);
/// START may take L this many times as far as a probe has found the path to be longer.
const ROOM: f64 = 2.0;

impl Little {
    /// Learns the usual slowdown. Returns whether latencies have jumped, and L stays until it is
    /// clear why: a longer path needs more in flight, and looks as if less were enough.
    pub(super) fn watch_latency(&mut self, now: Instant, round: &Meter) -> bool {
        if self.has_jumped(round) {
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
        self.jumps == rounds && self.drains.slots_seen() >= SLOTS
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
            self.start_from(limit, ROOM * factor * self.centre);
        }
    }
}
