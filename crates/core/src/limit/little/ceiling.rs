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
/// A success adds at least its latency divided by this time. So however slow the upstream is, a ceiling that
/// is in use doubles in about 7 s.
const RISE_TIME: Duration = Duration::from_secs(10);
/// Refusals that recur after the ceiling has risen to this fraction of the last ones' level show a lasting limit.
const RISEN: f64 = 0.85;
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
    /// The batches in flight at the last refusal that lowered it.
    refused_at: Option<f64>,
    /// The upstream has refused about that number twice, and not carried it since. Rising with time would
    /// then only fail calls again and again.
    has_limit: bool,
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
            refused_at: None,
            has_limit: false,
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
            if self
                .refused_at
                .take_if(|level| in_flight >= *level)
                .is_some()
            {
                self.has_limit = false;
            }
            let by_time = if self.has_limit {
                0.0
            } else {
                sample.rtt().div_duration_f64(RISE_TIME)
            };
            self.batches += by_time.max(INCREASE * (1.0 + self.streak / STREAK));
        }
        let is_congestion =
            is_queueing || in_flight > self.carried.ceil() || self.refused > FREQUENT;
        if is_refused && is_congestion {
            let before = self.refused_at.replace(in_flight);
            self.has_limit |=
                self.streak > 0.0 && before.is_some_and(|level| self.batches > RISEN * level);
            self.batches = self.batches.min(DECREASE * in_flight).max(1.0);
            self.streak = 0.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::HeldBack;

    /// The refusals in this number of rounds at a server that takes 2 s, and holds at most `most` requests.
    fn refusals(ceiling: &mut Ceiling, most: u32, rounds: u32) -> u32 {
        let (sent, mut refused) = (Instant::now(), 0);
        for _ in 0..rounds {
            let allowed = ceiling.batches().min(20.0) as u32;
            for in_flight in 1..=allowed.min(most + 1) {
                let is_refused = in_flight > most;
                let sample = Sample {
                    sent,
                    now: sent + Duration::from_secs(2),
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
                ceiling.learn(&sample, false);
                refused += u32::from(is_refused);
            }
        }
        refused
    }

    #[test]
    fn a_lasting_limit_is_probed_seldom_and_its_end_is_found() {
        let mut ceiling = Ceiling::default();
        assert!(refusals(&mut ceiling, 8, 100) <= 10);
        refusals(&mut ceiling, 100, 30);
        assert!(ceiling.batches() > 20.0);
    }
}
