//! How many batches an upstream holds before it answers RESOURCE_EXHAUSTED (AIMD). PURE.
//!
//! The same status also stands for a quota or for one oversized call, against which a lower limit does
//! nothing but delay the other callers.

use std::time::{Duration, Instant};

use crate::limit::{Outcome, Sample};

/// A refusal lowers the ceiling to this fraction of the batches in flight.
const DECREASE: f64 = 0.7;
/// Base step by which a success raises the ceiling, in batches.
const INCREASE: f64 = 0.02;
/// Number of consecutive successes over which the ceiling's step grows by another `INCREASE`.
const STREAK: f64 = 100.0;
/// After a spell of refusals, a success adds at least its latency divided by this time. So however slow the
/// upstream is, a ceiling that is in use doubles in about 7 s.
const RISE_TIME: Duration = Duration::from_secs(10);
/// Refusals are no accident once they exceed this share of the latest replies.
const FREQUENT: f64 = 0.1;
/// Weight of the newest reply in the smoothed share of refusals.
const GAIN: f64 = 0.03;
/// The part of the most in flight that is remembered with each success.
const CARRIED_KEPT: f64 = 0.999;
/// For how long a quota lifts the ceiling.
const QUOTA_HOLDS: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Ceiling {
    batches: f64,
    /// Successes since it was last lowered.
    streak: f64,
    /// When it was last lowered, unless a batch that left later has succeeded.
    lowered: Option<Instant>,
    /// It rises with time up to here, like TCP's window up to its slow-start threshold. A whole spell of refusals
    /// lowers this once. A lasting limit leaves the ceiling above it, and so is not probed any sooner.
    threshold: f64,
    /// The most batches that were lately in flight with one that succeeded.
    carried: f64,
    /// The share of refusals among all batches, and among those that were alone in flight.
    refused: f64,
    refused_alone: f64,
    /// Until when refusals count as a quota, because batches that were alone got them too.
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
                // Lone batches are refused too, so these refusals show no limit on requests.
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

    /// Runs `rounds` at a server that takes 2 s, and holds at most `most` requests. Returns its refusals.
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
