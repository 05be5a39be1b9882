//! Which errors mean congestion, and which silences do not. PURE.

use std::time::{Duration, Instant};

use super::super::rule::{Outcome, Sample};

/// The share of answers that may always be errors: accidents.
const ACCIDENTS: f64 = 0.1;
/// What befalls batches that are alone in flight is no congestion either: so many times as large a
/// share as theirs may be errors, up to a half …
const TIMES_ALONE: f64 = 1.5;
const MAX_ACCIDENTS: f64 = 0.5;
/// … where this is the weight of the newest of them.
const ALONE_GAIN: f64 = 0.02;
/// That is forgotten so long after the last error among them. It may have been an outage, and under
/// load no batch is alone that would show its end.
const ALONE_HOLDS: Duration = Duration::from_secs(60);
/// The limit is cut when errors beyond accidents exceed this number plus the same share of
/// what is in flight.
const CUT_ERRORS: f64 = 2.0;
/// The part of the most that succeeded in flight that is remembered with each answer.
const CARRIED_FADES: f64 = 0.999;
/// A silence longer than this many smoothed latencies, plus this many seconds, is a stall.
const STALL_LATENCIES: f64 = 4.0;
const STALL_SECONDS: f64 = 0.002;

/// What has gone wrong lately.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Errors beyond accidents.
    errors: f64,
    /// The share of errors among batches that were alone in flight. A quota refuses those, too.
    alone: f64,
    /// When the last of those errors came.
    alone_at: Option<Instant>,
    /// The most batches that were lately in flight beside one that succeeded.
    carried: f64,
    /// When the limit was last cut.
    cut: Option<Instant>,
    last: Option<Instant>,
    /// When a batch last ended in any other way than with nobody there.
    present: Option<Instant>,
    /// Since when nobody has been there, if it seems so.
    absent: Option<Instant>,
}

impl Faults {
    /// Whether to cut the limit. This happens at most once in a round trip, since batches
    /// sent before a cut say nothing about the limit after it, and only for errors that are
    /// more than accidents. One round trip has too few answers to tell those, so each error
    /// counts until the answers after it have made up for it.
    ///
    /// `srtt` is the smoothed latency in seconds. Callers may give a batch less time than that,
    /// and then its end says nothing of congestion.
    pub(super) fn is_congested(&mut self, sample: &Sample, srtt: f64) -> bool {
        if self.cut.is_some_and(|cut| sample.sent < cut) {
            return false;
        }
        let in_flight = f64::from(sample.in_flight);
        self.carried *= CARRIED_FADES;
        if sample.outcome == Outcome::Success {
            self.carried = self.carried.max(in_flight);
        }
        let is_error = match sample.outcome {
            // With permits to spare and no more in flight than succeed, it is a quota.
            Outcome::Exhausted => sample.waited() || in_flight > self.carried.ceil(),
            Outcome::TimedOut => sample.rtt().as_secs_f64() >= srtt,
            Outcome::Success => sample.is_too_late() && sample.rtt().as_secs_f64() >= srtt,
            _ => false,
        };
        let error = f64::from(u8::from(is_error));
        if sample.in_flight <= 1 {
            self.alone += ALONE_GAIN * (error - self.alone);
            if is_error {
                self.alone_at = Some(sample.now);
            }
        }
        let holds = |at| sample.now.saturating_duration_since(at) < ALONE_HOLDS;
        if !self.alone_at.is_some_and(holds) {
            self.alone = 0.0;
        }
        let accidents = (TIMES_ALONE * self.alone).clamp(ACCIDENTS, MAX_ACCIDENTS);
        self.errors = (self.errors + error - accidents).max(0.0);
        let congested = self.errors > CUT_ERRORS + accidents * in_flight;
        if congested {
            (self.errors, self.cut) = (0.0, Some(sample.now));
        }
        congested
    }

    /// Whether this answer ends a pause of the whole upstream, such as garbage collection or
    /// compaction: nothing came for far longer than a batch takes, although this batch had
    /// been sent before the silence began.
    pub(super) fn ends_stall(&mut self, sample: &Sample, srtt: f64) -> bool {
        let last = self.last.replace(sample.now);
        srtt > 0.0
            && last.is_some_and(|last| {
                let silence = sample.now.saturating_duration_since(last);
                sample.sent <= last && is_stall(silence, srtt)
            })
    }

    /// Whether nobody is there: for as long as makes a stall, nobody has answered anything
    /// that was sent. Otherwise only some batches fail, perhaps at once, and others go on.
    pub(super) fn is_absent(&mut self, sample: &Sample, srtt: f64) -> bool {
        if sample.outcome != Outcome::Unavailable {
            (self.present, self.absent) = (Some(sample.now), None);
            return false;
        }
        let since = self.present.map_or(sample.sent, |at| at.max(sample.sent));
        let since = *self.absent.get_or_insert(since);
        is_stall(sample.now.saturating_duration_since(since), srtt)
    }
}

fn is_stall(silence: Duration, srtt: f64) -> bool {
    silence.as_secs_f64() > STALL_LATENCIES * srtt + STALL_SECONDS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::rule::tests::sample;

    #[test]
    fn an_outage_that_is_over_does_not_excuse_what_an_overload_refuses_later() {
        let (mut faults, start) = (Faults::default(), Instant::now());
        let mut cuts = |from: u64, in_flight: u32, refuses: fn(u64) -> bool| {
            let answers = (0..1_000_u64).filter(|n| {
                let sent = start + Duration::from_secs(from) + Duration::from_millis(10 * n);
                let outcome = match refuses(*n) {
                    true => Outcome::Exhausted,
                    false => Outcome::Success,
                };
                let now = sent + Duration::from_millis(5);
                let sample = Sample {
                    sent,
                    now,
                    ..sample(Duration::ZERO, in_flight, outcome)
                };
                faults.is_congested(&sample, 0.005)
            });
            answers.count()
        };
        assert!(cuts(0, 1, |_| true) > 0, "an outage");
        assert_eq!(cuts(10, 9, |n| n % 5 < 2), 0, "it may be a quota");
        assert_eq!(cuts(80, 9, |_| false), 0);
        assert!(cuts(90, 9, |n| n % 5 < 2) > 0, "an overload");
    }
}
