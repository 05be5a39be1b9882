//! Schedules the calls of an *open loop*: a load that sends at a fixed rate whatever the responses
//! do, as many independent clients would. A closed loop slows down with the server that it
//! measures, and so omits the very calls that would have had to wait (coordinated omission). In an
//! open loop, each call has a due time, and its latency counts from that time even if it is sent
//! late.
//!
//! Each connection has its own schedule, so that a stalled connection delays only its own calls.
//! For example, at 1,000 sessions a second, 10 sessions per call and 2 connections, each connection
//! sends a call every 20 ms on average. With even arrivals, the first sends at 0, 20 and 40 ms, and
//! the second at 10, 30 and 50 ms.
//!
//! This module reads no clock, and its random numbers have fixed seeds.

use std::{
    num::NonZeroU32,
    time::{Duration, Instant},
};

use serde::Serialize;

/// How calls are spread over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Arrivals {
    /// At random intervals, as independent clients send them.
    Poisson,
    /// At equal intervals.
    Even,
}

/// The rate of an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Rate {
    /// Sessions per second, summed over all connections.
    pub sessions_per_sec: NonZeroU32,
    /// How the calls are spread over time.
    pub arrivals: Arrivals,
}

/// The due times of one connection's calls.
#[derive(Debug)]
pub(super) struct ArrivalSchedule {
    started: Instant,
    /// The mean time between two calls, in seconds.
    gap: f64,
    arrivals: Arrivals,
    random: fastrand::Rng,
    /// The next call's due time, in seconds since `started`.
    next: f64,
}

impl ArrivalSchedule {
    /// Creates the schedule for the connection with index `line` out of `lines` connections. It
    /// begins at `started`, and each call carries `batch` sessions.
    pub(super) fn new(rate: Rate, batch: u32, (line, lines): (u32, u32), started: Instant) -> Self {
        // (sessions per call) / (sessions per second) × connections = seconds between this
        // connection's calls
        let each = f64::from(batch) / f64::from(rate.sessions_per_sec.get());
        let gap = each * f64::from(lines);
        let mut random = fastrand::Rng::with_seed(u64::from(line) + 1);
        let next = match rate.arrivals {
            // Stagger the connections, so that they take turns.
            Arrivals::Even => each * f64::from(line),
            Arrivals::Poisson => exponential(gap, &mut random),
        };
        Self {
            started,
            gap,
            arrivals: rate.arrivals,
            random,
            next,
        }
    }

    /// Returns the next call's due time.
    pub(super) fn next(&self) -> Instant {
        self.started + Duration::from_secs_f64(self.next)
    }

    /// Moves on to the following call, once the next one has been sent or skipped.
    pub(super) fn advance(&mut self) {
        self.next += match self.arrivals {
            Arrivals::Even => self.gap,
            Arrivals::Poisson => exponential(self.gap, &mut self.random),
        };
    }

    /// Skips the calls that are due before `closes`, and returns their number.
    pub(super) fn pass_until(&mut self, closes: Instant) -> u64 {
        let mut passed = 0;
        while self.next() < closes {
            self.advance();
            passed += 1;
        }
        passed
    }
}

/// Draws the time between two events of a Poisson process whose mean interval is `mean` seconds:
/// -mean × ln(u), with u uniform in (0, 1].
fn exponential(mean: f64, random: &mut fastrand::Rng) -> f64 {
    -mean * (1.0 - random.f64()).ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(sessions: u32, arrivals: Arrivals) -> Rate {
        Rate {
            sessions_per_sec: NonZeroU32::new(sessions).unwrap(),
            arrivals,
        }
    }

    /// Returns the due times of the next `calls` calls, in milliseconds since `started`.
    fn moments(schedule: &mut ArrivalSchedule, started: Instant, calls: usize) -> Vec<f64> {
        let moment = |schedule: &mut ArrivalSchedule| {
            let at = schedule.next().saturating_duration_since(started);
            schedule.advance();
            at.as_secs_f64() * 1_000.0
        };
        (0..calls).map(|_| moment(schedule)).collect()
    }

    #[test]
    fn evenly_spaced_calls_take_turns_among_the_connections() {
        let start = Instant::now();
        let of = |line| {
            let rate = rate(1_000, Arrivals::Even);
            moments(
                &mut ArrivalSchedule::new(rate, 10, (line, 2), start),
                start,
                3,
            )
        };
        assert_eq!(of(0), [0.0, 20.0, 40.0], "100 calls of 10 a second");
        assert_eq!(of(1), [10.0, 30.0, 50.0]);
    }

    #[test]
    fn poisson_arrivals_keep_the_rate_and_are_as_irregular_as_independent_clients() {
        let start = Instant::now();
        let rate = rate(1_000, Arrivals::Poisson);
        let moments = moments(
            &mut ArrivalSchedule::new(rate, 1, (0, 1), start),
            start,
            100_000,
        );
        let gaps: Vec<_> = moments.windows(2).map(|two| two[1] - two[0]).collect();
        let count = gaps.len() as f64;
        let mean = gaps.iter().sum::<f64>() / count;
        assert!((mean - 1.0).abs() < 0.02, "{mean} ms");
        // In a Poisson process, the standard deviation of the gaps equals their mean, and 1/e of
        // the gaps are longer than the mean.
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / count;
        assert!((variance.sqrt() - 1.0).abs() < 0.03, "{variance}");
        let long = gaps.iter().filter(|gap| **gap > mean).count() as f64 / count;
        assert!((long - (-1.0_f64).exp()).abs() < 0.01, "{long}");
    }

    #[test]
    fn connections_do_not_send_poisson_arrivals_in_step() {
        let start = Instant::now();
        let rate = rate(100, Arrivals::Poisson);
        let first = |line| ArrivalSchedule::new(rate, 1, (line, 4), start).next();
        assert_ne!(first(0), first(1));
    }

    #[test]
    fn what_is_due_when_the_load_closes_is_counted_and_not_forgotten() {
        let start = Instant::now();
        let rate = rate(1_000, Arrivals::Even);
        let mut schedule = ArrivalSchedule::new(rate, 1, (0, 1), start);
        (0..40).for_each(|_| schedule.advance());
        assert_eq!(schedule.pass_until(start + Duration::from_millis(100)), 60);
        assert_eq!(schedule.pass_until(start + Duration::from_millis(100)), 0);
    }
}
