//! What it means if latencies jump while callers do not press: a longer path, or a queue. PURE.
//!
//! A leader that moves to another zone makes every batch take several times as long, and as many
//! times more have to be in flight at once, or callers pile up here. An upstream that has become
//! slower makes them take as long, and needs no more.
//!
//! To drain would tell which it is, but leaves callers waiting for some more latencies. So the
//! limit is raised instead, at once, for a *probe* of two or three latencies. Over a longer path
//! the further batches take no longer than the others, `dlnR/dlnL ≈ 0`. In a queue they do, and
//! their callers have waited there instead of here.

use std::time::{Duration, Instant};

use super::super::rule::Sample;

/// A latency has jumped if its slowdown exceeds the usual one by this factor, and by so many of its
/// deviations. Among others who have one batch in flight each, a second one doubles all latencies.
/// With a factor of 2, the probe of one would be a jump for the next, and so on.
const JUMP: (f64, f64) = (2.5, 1.5);
/// The fewest and the most latencies in a row that make a jump: as many as are in flight.
const IN_A_ROW: (f64, f64) = (2.0, 4.0);
/// Latencies that jump more often than this are the upstream's habit, a CPU limit for example.
const HABIT: Duration = Duration::from_secs(8);
/// The usual slowdown is the mean of at least so many latencies, and of about so many at most.
const USUAL: (f64, f64) = (12.0, 100.0);
/// The factor by which a probe raises the limit, or what was used of it: at most so many times the
/// mean in flight.
const RAISE: f64 = 4.0;
const USED: f64 = 2.0;
/// The part of a jump, in its logarithm, that batches still show which left after it. With less it
/// was a pause, and is over.
const LASTS: f64 = 0.7;
/// The least that the number in flight must have grown by in a probe, in its logarithm.
const LEVER: f64 = 0.3;
/// The `dlnR/dlnL` below which it is no queue.
const FLAT: f64 = 0.4;

/// Geometric mean of slowdowns, and mean of the numbers in flight.
#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    samples: f64,
    logarithm: f64,
    in_flight: f64,
}

impl Mean {
    fn add(&mut self, sample: &Sample, slowdown: f64) {
        self.samples += 1.0;
        self.logarithm += (slowdown.ln() - self.logarithm) / self.samples;
        self.in_flight += (f64::from(sample.in_flight) - self.in_flight) / self.samples;
    }
}

/// Latencies in a row that have jumped.
#[derive(Clone, Copy, Debug)]
struct Jumped {
    /// When the first of them was answered.
    since: Instant,
    /// Their slowdowns, over the usual one.
    mean: Mean,
}

/// A time with a raised limit.
#[derive(Debug)]
struct Probe {
    jumped: Jumped,
    began: Instant,
    /// What was used of the limit before it, in whole batches, and the limit during it.
    used: f64,
    limit: f64,
    /// When the first of its batches was answered. Until then they left all at once, and
    /// waited for each other.
    settled: Option<Instant>,
    /// Batches that left after the jump, with no more in flight than were used before.
    within: Mean,
    /// Batches that left once it had settled.
    raised: Mean,
}

/// The path has become longer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Longer {
    /// By which factor.
    pub(super) factor: f64,
    /// A limit at which it does not queue yet.
    pub(super) limit: f64,
}

/// Watches each latency for a jump, and probes what it means.
#[derive(Debug, Default)]
pub(super) struct Jump {
    /// The usual slowdown, and of how many latencies it is the mean.
    usual: (f64, f64),
    jumped: Option<Jumped>,
    /// When latencies last jumped.
    last: Option<Instant>,
    probe: Option<Probe>,
}

impl Jump {
    /// The limit while there is a probe.
    pub(super) fn limit(&self) -> Option<f64> {
        self.probe.as_ref().map(|probe| probe.limit)
    }

    /// Whether the latest latency has jumped and it is not known yet why. Nothing else should be
    /// learnt from it.
    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.probe.is_some() || self.jumped.is_some() && !self.is_habit(now)
    }

    fn is_habit(&self, now: Instant) -> bool {
        let since = self.last.map(|last| now.saturating_duration_since(last));
        since.is_some_and(|since| since < HABIT)
    }

    /// Ends a probe, and forgets what is usual.
    pub(super) const fn break_off(&mut self) {
        (self.usual, self.jumped, self.probe) = ((0.0, 0.0), None, None);
    }

    /// Looks for a jump in a batch that took `slowdown` times its unloaded latency, which deviates
    /// by the part `scatter`. The limit is `limit` at present.
    pub(super) fn watch(&mut self, sample: &Sample, slowdown: f64, scatter: f64, limit: f64) {
        let (usual, known) = self.usual;
        let rise = slowdown / usual.max(1.0);
        if known < USUAL.0 || rise < JUMP.0 * (JUMP.1 * scatter).exp() {
            self.jumped = None;
            let known = (known + 1.0).min(USUAL.1);
            self.usual = (usual + (slowdown - usual) / known, known);
            return;
        }
        let jumped = self.jumped.get_or_insert(Jumped {
            since: sample.now,
            mean: Mean::default(),
        });
        jumped.mean.add(sample, rise);
        let (jumped, limit) = (*jumped, limit.floor());
        if jumped.mean.samples < limit.clamp(IN_A_ROW.0, IN_A_ROW.1) {
            return;
        }
        let used = limit.min((USED * jumped.mean.in_flight).ceil());
        self.probe = (!self.is_habit(sample.now)).then_some(Probe {
            jumped,
            began: sample.now,
            used,
            limit: limit.max(RAISE * used),
            settled: None,
            within: Mean::default(),
            raised: Mean::default(),
        });
        (self.last, self.jumped) = (Some(sample.now), None);
    }

    /// Learns from a batch that was answered during a probe, and ends the probe if that was enough.
    pub(super) fn probe(&mut self, sample: &Sample, slowdown: f64) -> Option<Longer> {
        let rise = slowdown / self.usual.0.max(1.0);
        let probe = self.probe.as_mut()?;
        if probe.settled.is_some_and(|settled| sample.sent > settled) {
            probe.raised.add(sample, rise);
        } else if sample.sent >= probe.jumped.since && f64::from(sample.in_flight) <= probe.used {
            probe.within.add(sample, rise);
            if probe.within.logarithm < LASTS * probe.jumped.mean.logarithm {
                self.probe = None;
                return None;
            }
        }
        if sample.sent >= probe.began {
            probe.settled.get_or_insert(sample.now);
        }
        let (raised, limit) = (probe.raised, probe.limit);
        if raised.samples < RAISE * probe.used {
            return None;
        }
        // Under a limit that held nothing back, more were in flight as soon as latencies jumped.
        let within = match probe.within.samples > 0.0 {
            true => probe.within,
            false => probe.jumped.mean,
        };
        self.break_off();
        let lever = (raised.in_flight / within.in_flight.max(1.0)).ln();
        let is_flat = lever > LEVER && raised.logarithm - within.logarithm < FLAT * lever;
        let factor = raised.logarithm.min(within.logarithm).exp();
        (is_flat && factor > 1.0).then_some(Longer { factor, limit })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::limit::{Outcome, rule::tests::sample};

    /// Keeps the limit of 4 filled for 20 s, with batches that take 10 ms times
    /// `slowdown(seconds, in flight)`. Returns what was found, and how many probes there were.
    fn found(slowdown: impl Fn(f64, f64) -> f64) -> (Option<Longer>, u32) {
        let (mut jump, start) = (Jump::default(), Instant::now());
        let (mut now, mut flying, mut probes) = (start, VecDeque::<Sample>::new(), 0);
        while now < start + Duration::from_secs(20) {
            while (flying.len() as f64) < jump.limit().unwrap_or(4.0) {
                let in_flight = u32::try_from(flying.len() + 1).expect("a few");
                let slowdown = slowdown((now - start).as_secs_f64(), f64::from(in_flight));
                flying.push_back(Sample {
                    sent: now,
                    now: now + Duration::from_secs_f64(0.01 * slowdown),
                    ..sample(Duration::ZERO, in_flight, Outcome::Success)
                });
                now += Duration::from_micros(100);
            }
            let next = flying.pop_front().expect("the limit is filled");
            now = now.max(next.now);
            let (answer, slowdown) = (Sample { now, ..next }, next.rtt().as_secs_f64() / 0.01);
            if jump.limit().is_none() {
                jump.watch(&answer, slowdown, 0.1, 4.0);
                probes += u32::from(jump.limit().is_some());
            } else if let Some(longer) = jump.probe(&answer, slowdown) {
                return (Some(longer), probes);
            }
        }
        (None, probes)
    }

    #[test]
    fn a_path_over_which_more_batches_take_no_longer_has_become_longer() {
        let (longer, probes) = found(|at, _| if at < 1.0 { 1.0 } else { 6.0 });
        let longer = longer.expect("it is found");
        assert!((longer.factor - 6.0).abs() < 0.01, "{longer:?}");
        assert_eq!((longer.limit, probes), (16.0, 1));
    }

    #[test]
    fn an_upstream_at_which_more_batches_wait_longer_has_not() {
        let queue = |at, in_flight| if at < 1.0 { 1.0 } else { 1.5 * in_flight };
        assert_eq!(found(queue), (None, 1));
    }

    #[test]
    fn a_pause_is_no_longer_path_although_the_probe_makes_a_queue_that_is_as_long() {
        let pause = |at: f64, in_flight: f64| match (1.0..1.011).contains(&at) {
            true => 4.0,
            false => (in_flight / 4.0).max(1.0),
        };
        assert_eq!(found(pause), (None, 1));
    }

    #[test]
    fn an_upstream_that_pauses_again_and_again_is_probed_once() {
        let pauses = |at: f64, _| {
            if at > 1.0 && at % 0.5 < 0.011 {
                5.0
            } else {
                1.0
            }
        };
        assert_eq!(found(pauses), (None, 1));
    }
}
