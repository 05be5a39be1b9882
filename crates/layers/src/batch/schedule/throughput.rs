//! Measures the upstream's *spacing*: the time between two finished batches, which is the inverse
//! of its throughput. `lingering.rs` uses the spacing to time partial batches, and admission uses
//! it to predict waits. PURE (no clock, IO or async).
//!
//! A sample runs from the end of the previous batch, or from the sending of this batch if that was
//! later. Any time before that sending reflects a lack of calls, even if a slow batch was in
//! flight. For example, if one batch ends at 20 ms, and the next is sent at 5,000 ms and ends at
//! 5,010 ms, the sample is 10 ms.

use std::time::{Duration, Instant};

use crate::batch::{settings::after, window::latency::WARM_UP};

/// Estimates the spacing of one upstream. Despite the name, this is not the pace at which the
/// limit's algorithm lets partial batches follow each other.
#[derive(Debug, Default)]
pub struct Spacing {
    /// The number of finished batches, capped at `WARM_UP + 1`.
    known: u32,
    /// When a batch last finished.
    last: Option<Instant>,
    /// The smoothed spacing, in seconds.
    spacing: Option<f64>,
    /// Smoothed time from a batch's sending to its end, in seconds.
    latency: f64,
    /// When `waits_for_rise` was last called. Earlier waiting does not count toward `max_wait`.
    rose: Option<Instant>,
}

/// The weight of the newest sample in the moving averages, which therefore span about ten batches.
const GAIN: f64 = 0.1;

/// If the spacing exceeds latency / batches in flight by more than this factor, the load was
/// app-limited: callers sent fewer batches than the upstream could have served.
const APP_LIMITED: f64 = 2.0;

/// A sample is capped at this multiple of the smoothed latency, plus this many seconds, so that one
/// lost batch does not distort the estimate.
const OUTLIER: (f64, f64) = (20.0, 0.002);

impl Spacing {
    /// Records that a batch that was sent at `sent` has finished.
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

    /// Restarts the entries' `max_wait` at `now`. Call this while the limit [is
    /// rising](crate::limit::Rule::is_rising), since a wait is then no sign of overload.
    pub const fn waits_for_rise(&mut self, now: Instant) {
        self.rose = Some(now);
    }

    /// Returns when an entry that `arrived` at that time will have waited for `max_wait`. Time
    /// before the last [`waits_for_rise`](Self::waits_for_rise) does not count.
    #[must_use]
    pub fn overdue_at(&self, arrived: Instant, max_wait: Duration) -> Instant {
        after(self.rose.map_or(arrived, |at| at.max(arrived)), max_wait)
    }

    /// Returns the smoothed time between two finished batches.
    #[must_use]
    pub fn spacing(&self) -> Option<Duration> {
        self.spacing.map(Duration::from_secs_f64)
    }

    /// Returns the spacing to expect while `in_flight` batches are kept in flight. If the measured
    /// load was app-limited, that is the latency divided by `in_flight`, by Little's law. Returns
    /// `None` until two batches have finished, since the first is not representative.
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

/// The state of the upstream, as a window needs it to close adaptively.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamState {
    /// Batches sent and not yet answered.
    pub in_flight: u32,
    /// When the last batch was sent.
    pub last_sent: Option<Instant>,
    /// The smoothed time between two finished batches: 1/X, for a throughput of X.
    pub spacing: Option<Duration>,
    /// Whether the queue is being drained or flushed, so that every window is due at once.
    pub draining: bool,
}

impl UpstreamState {
    /// Returns when a partial batch may follow the last batch: slightly more than one spacing after
    /// it. A batch sent sooner would only queue at the upstream, where no further calls can join
    /// it.
    ///
    /// That rule alone would let the spacing grow without bound, since an upstream that gets
    /// batches less often also finishes them less often. So the delay is capped at `1 / PARTS` of
    /// the latency, which by Little's law is `in_flight · spacing`.
    pub(crate) fn next_partial_at(&self) -> Option<Instant> {
        let part = f64::from(self.in_flight) / PARTS;
        Some(self.last_sent? + self.spacing?.mul_f64(part.min(PACE)))
    }
}

/// The delay between the last batch and a partial one, in spacings.
const PACE: f64 = 1.1;
/// A partial batch is delayed by at most the latency divided by this. The cap applies while about
/// this many batches or fewer are in flight.
const PARTS: f64 = 3.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_gap_is_not_counted_as_slow_work() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pace = Spacing::default();
        pace.finished(at(10), at(0));
        pace.finished(at(20), at(5));
        pace.finished(at(5_010), at(5_000));
        assert_eq!(pace.spacing(), Some(Duration::from_millis(10)));
    }

    #[test]
    fn a_batch_that_was_lost_says_nothing_of_the_next() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut pace = Spacing::default();
        (0..20).for_each(|n| pace.finished(at(5 * n + 5), at(5 * n)));
        pace.finished(at(20_100), at(100));
        let spacing = pace.spacing_of(1).expect("some have finished");
        assert!(spacing < Duration::from_millis(20), "{spacing:?}");
    }

    #[test]
    fn where_some_batches_are_heavy_all_of_them_count() {
        let start = Instant::now();
        let (mut pace, mut now, mut sum) = (Spacing::default(), start, Duration::ZERO);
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
        let mut pace = Spacing::default();
        (0..20).for_each(|n| pace.finished(at(50 * n + 50), at(50 * n)));
        for (in_flight, micros) in [(1, 50_000), (20, 2_500)] {
            let spacing = pace.spacing_of(in_flight).expect("some have finished");
            let expected = Duration::from_micros(micros);
            assert!(spacing.abs_diff(expected) < Duration::from_micros(1));
        }
    }
}
