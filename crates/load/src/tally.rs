//! The counters of a running load. The callers record their results in the [`Tally`], from which
//! the report is built.
//!
//! The tally is used on one thread, so only the few values that [`Progress`] publishes to other
//! threads are atomic. Methods take `now` as an argument, so that tests need not wait.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;

use super::{acknowledged::Acknowledged, lateness::Lateness};

/// The maximum number of distinct error texts, and also of warnings. It bounds the memory if a
/// server puts an id into each error message.
const MAX_ERRORS: usize = 32;
/// The key under which errors are counted once there are [`MAX_ERRORS`] distinct texts.
const OTHER_ERRORS: &str = "others";
/// Error texts are truncated to this many characters.
const MAX_ERROR_TEXT: usize = 200;
/// The upper bound of the latency histograms, in microseconds: one hour. Longer latencies are
/// clamped.
const MAX_LATENCY: u64 = 3_600_000_000;
/// The length of one throughput sample.
const SECOND: Duration = Duration::from_secs(1);

/// Lets another thread watch a running load, and stop it.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    not_done: AtomicU64,
    last_second: AtomicU64,
    last_second_p99: AtomicU64,
    stop: AtomicBool,
}

impl Progress {
    /// Returns the number of sessions acknowledged so far.
    pub fn done(&self) -> u64 {
        self.done.load(Ordering::Relaxed)
    }

    /// Returns the number of sessions that have failed or timed out so far.
    pub fn not_done(&self) -> u64 {
        self.not_done.load(Ordering::Relaxed)
    }

    /// Returns the number of sessions acknowledged in the last complete second.
    pub fn last_second(&self) -> u64 {
        self.last_second.load(Ordering::Relaxed)
    }

    /// Returns the 99th percentile latency of the calls that succeeded in the last complete second.
    pub fn last_second_p99(&self) -> Duration {
        Duration::from_micros(self.last_second_p99.load(Ordering::Relaxed))
    }

    /// Asks the load to stop without waiting for the calls in flight. The load closes its
    /// connections, and does not count those calls.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Progress::stop`] has been called.
    pub fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// The results of a load so far. Counts are in sessions. Latencies are per successful call, in
/// microseconds.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) success: u64,
    pub(super) failed: u64,
    pub(super) timeout: u64,
    pub(super) latency: Histogram<u64>,
    pub(super) errors: BTreeMap<String, u64>,
    pub(super) acknowledged: Acknowledged,
    pub(super) warnings: Vec<String>,
    /// Whether some callers stopped early, because they could not keep a connection to the server.
    pub(super) cut_short: bool,
    pub(super) lateness: Lateness,
    started: Instant,
    last_answer: Instant,
    second: Second,
    /// The acknowledged sessions and the 99th percentile latency of the last complete second.
    last_second: (u64, u64),
    peak: u64,
}

/// The successes of the current one-second interval.
#[derive(Debug)]
struct Second {
    ends: Instant,
    success: u64,
    latency: Histogram<u64>,
}

impl Tally {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            success: 0,
            failed: 0,
            timeout: 0,
            latency: histogram(),
            errors: BTreeMap::new(),
            acknowledged: Acknowledged::default(),
            warnings: Vec::new(),
            cut_short: false,
            lateness: Lateness::default(),
            started,
            last_answer: started,
            second: Second {
                ends: started + SECOND,
                success: 0,
                latency: histogram(),
            },
            last_second: (0, 0),
            peak: 0,
        }
    }

    /// Records a successful call with the sessions `numbers`. In an open loop, `latency` counts
    /// from the call's due time.
    pub(super) fn acknowledge(&mut self, numbers: Range<u64>, latency: Duration, now: Instant) {
        self.close_seconds(now);
        let micros = u64::try_from(latency.as_micros()).unwrap_or(MAX_LATENCY);
        let sessions = numbers.end - numbers.start;
        self.success += sessions;
        self.second.success += sessions;
        self.latency.saturating_record(micros);
        self.second.latency.saturating_record(micros);
        numbers.for_each(|number| self.acknowledged.insert(number));
        self.last_answer = now;
    }

    /// Records that `sessions` sessions failed with `error`, which is the server's status or the
    /// reason for a lost connection.
    pub(super) fn fail(&mut self, sessions: u64, error: &str, now: Instant) {
        self.failed += sessions;
        self.last_answer = now;
        let cut = error
            .char_indices()
            .nth(MAX_ERROR_TEXT)
            .map_or(error, |(at, _)| &error[..at]);
        let fits = |key: &str, most| self.errors.contains_key(key) || self.errors.len() < most;
        let alike: String;
        let key = if fits(cut, MAX_ERRORS / 2) {
            cut
        } else {
            // Half of the slots are used, so merge new errors that differ only in numbers, such as
            // a retry delay.
            alike = without_numbers(cut);
            match fits(&alike, MAX_ERRORS) {
                true => &alike,
                false => OTHER_ERRORS,
            }
        };
        match self.errors.get_mut(key) {
            Some(count) => *count += sessions,
            None => {
                self.errors.insert(key.to_owned(), sessions);
            }
        }
    }

    /// Records that `sessions` sessions timed out.
    pub(super) fn give_up(&mut self, sessions: u64, now: Instant) {
        self.timeout += sessions;
        self.last_answer = now;
    }

    /// Records that the load was interrupted at `now`. The elapsed time then extends to `now`.
    /// Otherwise a server that hung would seem as fast as it was before it hung.
    pub(super) fn interrupt(&mut self, now: Instant) {
        self.last_answer = now;
        self.warn("interrupted: calls in flight were reset and are not counted".into());
    }

    /// Adds a warning to the report, unless it is a duplicate or there are already [`MAX_ERRORS`]
    /// warnings.
    pub(super) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) && self.warnings.len() < MAX_ERRORS {
            self.warnings.push(warning);
        }
    }

    /// Publishes the current counts to `progress`.
    pub(super) fn show(&mut self, progress: &Progress, now: Instant) {
        self.close_seconds(now);
        let (sessions, p99) = self.last_second;
        progress.last_second.store(sessions, Ordering::Relaxed);
        progress.last_second_p99.store(p99, Ordering::Relaxed);
        progress.done.store(self.success, Ordering::Relaxed);
        progress
            .not_done
            .store(self.failed + self.timeout, Ordering::Relaxed);
    }

    /// Completes the one-second intervals that have ended by `now`, and updates the peak.
    fn close_seconds(&mut self, now: Instant) {
        while now >= self.second.ends {
            self.peak = self.peak.max(self.second.success);
            let p99 = self.second.latency.value_at_quantile(0.99);
            self.last_second = (self.second.success, p99);
            self.second.ends += SECOND;
            self.second.success = 0;
            self.second.latency.reset();
        }
    }

    /// Returns the time from the start of the load until its last call ended, or until it was
    /// interrupted.
    pub(super) fn elapsed(&self) -> Duration {
        self.last_answer.saturating_duration_since(self.started)
    }

    /// Returns the most sessions acknowledged in a one-second interval, but at least the mean rate.
    /// The intervals can understate the peak: a load may be shorter than a second, or its best
    /// second may straddle two intervals.
    pub(super) fn peak_per_second(&self) -> f64 {
        (self.peak.max(self.second.success) as f64).max(self.mean_per_second())
    }

    /// Returns the acknowledged sessions per second, over the whole load.
    pub(super) fn mean_per_second(&self) -> f64 {
        let seconds = self.elapsed().as_secs_f64();
        if seconds > 0.0 {
            self.success as f64 / seconds
        } else {
            0.0
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, MAX_LATENCY, 3).expect("1 us to 1 h at 3 digits is a valid range")
}

/// Returns `text` with each run of digits replaced by `#`.
fn without_numbers(text: &str) -> String {
    let mut rest = text.chars().peekable();
    let mut out = String::with_capacity(text.len());
    while let Some(letter) = rest.next() {
        if !letter.is_ascii_digit() {
            out.push(letter);
        } else if !rest.peek().is_some_and(char::is_ascii_digit) {
            out.push('#');
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_peak_is_the_best_second_and_the_mean_is_over_all() {
        let start = Instant::now();
        let (mut tally, progress) = (Tally::new(start), Progress::default());
        for (at, sessions) in [(100, 10), (900, 20), (1_500, 90), (3_999, 1)] {
            let now = start + at * MS;
            let first = tally.success;
            tally.acknowledge(first..first + sessions, 5 * MS, now);
        }
        tally.show(&progress, start + 4_000 * MS);
        assert_eq!(tally.peak_per_second(), 90.0);
        assert_eq!(tally.mean_per_second(), 121.0 / 3.999);
        assert_eq!(progress.done(), 121);
        assert_eq!(progress.last_second(), 1);
        let p99 = progress.last_second_p99();
        assert!(p99 >= 5 * MS && p99 < 6 * MS, "{p99:?}");
    }

    #[test]
    fn a_load_shorter_than_a_second_peaks_at_its_mean() {
        let start = Instant::now();
        let mut tally = Tally::new(start);
        tally.acknowledge(0..50, MS, start + 100 * MS);
        assert_eq!(tally.mean_per_second(), 500.0);
        assert_eq!(tally.peak_per_second(), 500.0);
    }

    #[test]
    fn a_server_that_hung_until_the_interruption_was_not_fast_meanwhile() {
        let start = Instant::now();
        let mut tally = Tally::new(start);
        tally.acknowledge(0..50, MS, start + 1_000 * MS);
        tally.interrupt(start + 10_000 * MS);
        assert_eq!(tally.mean_per_second(), 5.0);
    }

    #[test]
    fn errors_are_counted_by_their_text_in_bounded_memory() {
        let mut tally = Tally::new(Instant::now());
        let now = Instant::now();
        for number in 0..1_000 {
            tally.fail(1, "UNAVAILABLE: draining", now);
            tally.fail(1, &format!("UNAVAILABLE: try again in {number} ms"), now);
            // These errors differ in more than a number, so masking the numbers does not merge
            // them.
            let word = "x".repeat(number);
            tally.fail(2, &format!("INTERNAL: no {word}"), now);
        }
        assert_eq!(tally.errors["UNAVAILABLE: draining"], 1_000);
        assert!(tally.errors["UNAVAILABLE: try again in # ms"] > 900);
        assert_eq!(tally.errors.len(), MAX_ERRORS + 1);
        assert_eq!(tally.errors.values().sum::<u64>(), tally.failed);
        assert!(tally.errors.keys().all(|text| text.len() <= MAX_ERROR_TEXT));
    }
}
