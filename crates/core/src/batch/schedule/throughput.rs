//! How fast the upstream finishes batches: the time between two of them, by which windows are
//! paced and callers admitted. PURE.
//!
//! It is measured from one finished batch to the next, but not from before the next one was
//! sent. The time until then was the callers' silence, even if a slow batch was in flight all
//! the while.

use std::time::{Duration, Instant};

use crate::batch::{settings::after, window::latency::WARM_UP};

/// The smoothed time between the finished batches of one upstream.
#[derive(Debug, Default)]
pub struct Pace {
    /// How many batches have finished, counted no further than matters.
    known: u32,
    /// When a batch last finished.
    last: Option<Instant>,
    /// In seconds.
    spacing: Option<f64>,
    /// Smoothed time from a batch's sending to its end, in seconds.
    latency: f64,
    /// When a batch last waited for a limit that was rising.
    rose: Option<Instant>,
}

/// The weight of the newest interval: about ten batches are remembered.
const GAIN: f64 = 0.1;

/// If the spacing is more than this many times what the latency allows, that is no accident:
/// callers sent fewer batches than the upstream would have taken.
const APP_LIMITED: f64 = 2.0;

/// A batch counts as at most this many times the usual latency, plus this many seconds: one
/// that was lost says nothing about the next.
const OUTLIER: (f64, f64) = (20.0, 0.002);

impl Pace {
    /// Learns that a batch, sent at `sent`, has finished.
    pub fn finished(&mut self, now: Instant, sent: Instant) {
        let since = self.last.map_or(sent, |last| last.max(sent));
        let sample = now.saturating_duration_since(since).as_secs_f64();
        let latency = now.saturating_duration_since(sent).as_secs_f64();
        self.last = Some(now);
        self.known = (self.known + 1).min(WARM_UP + 1);
        let Some(spacing) = self.spacing else {
            (self.spacing, self.latency) = (Some(sample), latency);
            return;
        };
        let most = OUTLIER.0 * self.latency + OUTLIER.1;
        self.spacing = Some(spacing + GAIN * (sample.min(most) - spacing));
        self.latency = match self.known {
            ..=WARM_UP => self.latency.min(latency),
            _ => self.latency + GAIN * (latency.min(most) - self.latency),
        };
    }

    /// A batch waits for a limit that [is rising](crate::limit::Rule::is_rising).
    pub const fn waits_for_rise(&mut self, now: Instant) {
        self.rose = Some(now);
    }

    /// When an entry that `arrived` then has waited for `max_wait`. The time until the limit had
    /// risen does not count.
    #[must_use]
    pub fn overdue_at(&self, arrived: Instant, max_wait: Duration) -> Instant {
        after(self.rose.map_or(arrived, |at| at.max(arrived)), max_wait)
    }

    /// The time between two finished batches.
    #[must_use]
    pub fn spacing(&self) -> Option<Duration> {
        self.spacing.map(Duration::from_secs_f64)
    }

    /// The time between two finished batches that callers can expect if they wait for a permit
    /// behind `in_flight` batches. If fewer were in flight until now, this is the latency divided
    /// by `in_flight`, by Little's law. `None` until two batches have finished, since the first
    /// says nothing about the next.
    #[must_use]
    pub fn spacing_of(&self, in_flight: u32) -> Option<Duration> {
        if self.known < 2 {
            return None;
        }
        let full = self.latency / f64::from(in_flight.max(1));
        let spacing = self
            .spacing
            .map(|spacing| match spacing > APP_LIMITED * full {
                true => full,
                false => spacing,
            });
        spacing.map(Duration::from_secs_f64)
    }
}

/// What a window has to know about the upstream to close adaptively.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamState {
    /// Batches sent and not yet answered.
    pub in_flight: u32,
    /// When the last batch was sent.
    pub last_sent: Option<Instant>,
    /// The smoothed time between two finished batches: 1/X, for a throughput of X.
    pub spacing: Option<Duration>,
    /// Whether intake has ended: no more entries will come.
    pub draining: bool,
}

impl UpstreamState {
    /// When a partial batch may follow the last one: a little more than one spacing (1/X)
    /// after it. A partial batch that is sent faster than the upstream finishes would wait
    /// there, where nobody can join it.
    ///
    /// That alone would let the spacing grow for ever, since an upstream that is sent batches
    /// less often finishes them less often. But by Little's law `in_flight · spacing` is the
    /// time to an answer, and a window waits for its pace at most for a fixed part of that.
    pub(crate) fn next_partial_at(&self) -> Option<Instant> {
        let part = f64::from(self.in_flight) / PARTS;
        Some(self.last_sent? + self.spacing?.mul_f64(part.min(PACE)))
    }
}

/// How many spacings after the last batch a partial one follows.
const PACE: f64 = 1.1;
/// With fewer partial batches in flight than about this many, they follow each other faster.
const PARTS: f64 = 3.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_gap_is_not_counted_as_slow_work() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pace = Pace::default();
        pace.finished(at(10), at(0));
        pace.finished(at(20), at(5));
        pace.finished(at(5_010), at(5_000));
        assert_eq!(pace.spacing(), Some(Duration::from_millis(10)));
    }

    #[test]
    fn a_batch_that_was_lost_says_nothing_of_the_next() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pace = Pace::default();
        (0..20).for_each(|n| pace.finished(at(5 * n + 5), at(5 * n)));
        pace.finished(at(20_100), at(100));
        let spacing = pace.spacing_of(1).expect("some have finished");
        assert!(spacing < Duration::from_millis(20), "{spacing:?}");
    }

    #[test]
    fn where_some_batches_are_heavy_all_of_them_count() {
        let start = Instant::now();
        let (mut pace, mut now, mut sum) = (Pace::default(), start, Duration::ZERO);
        for n in 0..1_000 {
            let sent = now;
            now += Duration::from_millis(if n % 10 == 0 { 100 } else { 2 });
            pace.finished(now, sent);
            sum += pace.spacing_of(1).unwrap_or_default();
        }
        let mean = sum / 1_000;
        assert!(mean > Duration::from_millis(11), "{mean:?}");
    }

    #[test]
    fn callers_who_came_one_by_one_say_nothing_of_how_fast_many_are_served() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pace = Pace::default();
        (0..20).for_each(|n| pace.finished(at(50 * n + 50), at(50 * n)));
        for (in_flight, micros) in [(1, 50_000), (20, 2_500)] {
            let spacing = pace.spacing_of(in_flight).expect("some have finished");
            let expected = Duration::from_micros(micros);
            assert!(spacing.abs_diff(expected) < Duration::from_micros(1));
        }
    }
}
