//! Learns the *ceiling*: how many batches the upstream accepts at once before it *refuses* one with
//! RESOURCE_EXHAUSTED. The default rule keeps its limit at or below the ceiling. PURE (no clock, IO
//! or async).
//!
//! The ceiling follows AIMD. For example, a refusal with 10 batches in flight lowers it to 7, and
//! each success then raises it by about 0.02.
//!
//! RESOURCE_EXHAUSTED can also mean a quota or one oversized call. A lower limit would then only
//! delay the other callers, so refusals that look like either do not limit the batches in flight.

use std::time::{Duration, Instant};

use crate::limit::{Outcome, Sample};

/// A refusal lowers the ceiling to this fraction of the batches in flight.
const DECREASE: f64 = 0.7;
/// Base step by which a success raises the ceiling, in batches.
const INCREASE: f64 = 0.02;
/// Number of consecutive successes over which the ceiling's step grows by another `INCREASE`.
const STREAK: f64 = 100.0;
/// Sets how quickly the ceiling recovers below `threshold`, where each success adds its latency
/// divided by this time. A ceiling that is fully used thus doubles in about 7 s, however slow the
/// upstream is.
const RISE_TIME: Duration = Duration::from_secs(10);
/// Refusals count as frequent once they exceed this share of the latest replies.
const FREQUENT: f64 = 0.1;
/// Weight of the newest reply in the smoothed share of refusals.
const GAIN: f64 = 0.03;
/// Factor by which `carried` decays with each success.
const CARRIED_KEPT: f64 = 0.999;
/// How long the ceiling is ignored after refusals have looked like a quota.
const QUOTA_HOLDS: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Ceiling {
    /// The ceiling, in batches. It is infinite until a refusal lowers it.
    batches: f64,
    /// The number of successes since the ceiling was last lowered.
    streak: f64,
    /// When the ceiling was last lowered. Cleared when a batch that was sent later succeeds, which
    /// ends the run of refusals.
    lowered: Option<Instant>,
    /// The ceiling recovers quickly up to this value, like TCP's window up to its slow-start
    /// threshold. Only the first refusal of a run lowers the threshold. If the upstream's limit is
    /// permanent, the ceiling stays above the threshold, and so probes that limit only slowly.
    threshold: f64,
    /// The highest number of batches in flight at which a batch has recently succeeded.
    carried: f64,
    /// The smoothed share of all batches that were refused.
    refused: f64,
    /// The smoothed share of refusals among the batches that were alone in flight.
    refused_alone: f64,
    /// Until when refusals are attributed to a quota, because even batches that were alone in
    /// flight were refused.
    quota_until: Option<Instant>,
}

impl Default for Ceiling {
    fn default() -> Self {
        Self {
            batches: f64::INFINITY,
            streak: 0.0,
            lowered: None,
            threshold: 0.0,
            carried: 0.0,
            refused: 0.0,
            refused_alone: 0.0,
            quota_until: None,
        }
    }
}

impl Ceiling {
    /// Returns the ceiling, which is infinite while refusals are attributed to a quota.
    pub(super) const fn batches(&self) -> f64 {
        match self.quota_until {
            Some(_) => f64::INFINITY,
            None => self.batches,
        }
    }

    pub(super) fn learn(&mut self, sample: &Sample, is_queueing: bool) {
        let in_flight = f64::from(sample.in_flight);
        let is_refused = sample.outcome == Outcome::Exhausted;
        self.refused += GAIN * (f64::from(is_refused) - self.refused);
        self.quota_until.take_if(|until| *until <= sample.now);
        if sample.in_flight <= 1 {
            self.refused_alone += GAIN * (f64::from(is_refused) - self.refused_alone);
            if is_refused && self.refused_alone > FREQUENT {
                self.quota_until = Some(sample.now + QUOTA_HOLDS);
            }
        }
        if sample.outcome == Outcome::Success {
            self.carried = (CARRIED_KEPT * self.carried).max(in_flight);
            self.streak += 1.0;
            self.lowered.take_if(|lowered| *lowered <= sample.sent);
            self.threshold = self.threshold.max(DECREASE * in_flight);
            let by_time = sample.rtt().div_duration_f64(RISE_TIME);
            let by_time = by_time.min(self.threshold - self.batches);
            self.batches += by_time.max(INCREASE * (1.0 + self.streak / STREAK));
        }
        let is_congestion =
            is_queueing || in_flight > self.carried.ceil() || self.refused > FREQUENT;
        if is_refused && is_congestion {
            let is_first = self.lowered.replace(sample.now).is_none();
            if self.quota_until.is_some() {
                // Even lone batches are refused, so the upstream is not limiting concurrency. Let
                // the ceiling recover quickly, without a threshold.
                self.threshold = f64::INFINITY;
            } else if is_first {
                self.threshold = DECREASE * in_flight;
            }
            self.batches = self.batches.min(DECREASE * in_flight).max(1.0);
            self.streak = 0.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::HeldBack;

    /// Simulates `rounds` round trips at a server that takes 2 s and accepts at most `most`
    /// requests at once. Returns the number of refusals.
    fn refusals(ceiling: &mut Ceiling, now: &mut Instant, most: u32, rounds: u32) -> u32 {
        let mut refused = 0;
        for _ in 0..rounds {
            let sent = *now;
            *now += Duration::from_secs(2);
            let allowed = ceiling.batches().min(20.0) as u32;
            for in_flight in (1..=allowed).rev() {
                let is_refused = in_flight > most;
                let sample = Sample {
                    sent,
                    now: *now,
                    entries: 1,
                    in_flight,
                    held_back: HeldBack::Batch,
                    backlog: 0,
                    patience: None,
                    outcome: if is_refused {
                        Outcome::Exhausted
                    } else {
                        Outcome::Success
                    },
                };
                ceiling.learn(&sample, true);
                refused += u32::from(is_refused);
            }
        }
        refused
    }

    #[test]
    fn a_lasting_limit_is_probed_seldom_and_its_end_is_found() {
        let (mut ceiling, mut now) = (Ceiling::default(), Instant::now());
        refusals(&mut ceiling, &mut now, 20, 5);
        refusals(&mut ceiling, &mut now, 8, 10);
        assert!(refusals(&mut ceiling, &mut now, 8, 100) <= 8);
        refusals(&mut ceiling, &mut now, 100, 30);
        assert!(ceiling.batches() > 20.0);
    }

    #[test]
    fn a_spell_of_refusals_costs_little_once_it_has_ended() {
        let (mut ceiling, mut now) = (Ceiling::default(), Instant::now());
        refusals(&mut ceiling, &mut now, 20, 5);
        refusals(&mut ceiling, &mut now, 0, 2);
        assert!(ceiling.batches() < 2.0);
        refusals(&mut ceiling, &mut now, 20, 20);
        assert!(ceiling.batches() > 10.0, "{ceiling:?}");
    }
}
