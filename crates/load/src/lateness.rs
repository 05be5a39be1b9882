//! Counts the calls of an open loop that were sent late, by cause, and words the report's warnings
//! about them. A call is late either because the generator was busy, which makes the generator the
//! bottleneck, or because no caller or stream was free.

use std::time::Duration;

use super::{arrivals::Rate, report::milliseconds};

/// The delay above which a call that the generator sent late distorts the measurement.
pub(super) const LATE: Duration = Duration::from_millis(1);
/// The percentage of late calls at which the report warns, since they then affect the 99th
/// percentile.
const LATE_SHARE: f64 = 1.0;

/// The reason why a call was not sent exactly at its due time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A caller and a stream were free, so any delay is the generator's own.
    Generator,
    /// All of the connection's callers were waiting for responses, the server's stream limit was
    /// reached, or the connection was being replaced.
    Waiting,
    /// The load had just started, and the server's SETTINGS had not arrived yet. This causes no
    /// warning.
    Greeting,
}

/// The counts of an open loop's sent, late and unsent calls.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    sent: u64,
    /// The number of calls that the generator delayed by more than [`LATE`].
    late: u64,
    /// The longest delay of the calls counted in `late`.
    latest: Duration,
    /// The number of calls that were late because of [`Cause::Waiting`].
    held: u64,
    longest_held: Duration,
    /// The number of sessions, not calls, that were due but never sent.
    unsent: u64,
}

impl Lateness {
    /// Records a call that was sent `late` after it was due, because of `cause`.
    pub(super) fn on_sent(&mut self, late: Duration, cause: Cause) {
        self.sent += 1;
        match cause {
            Cause::Generator if late > LATE => {
                self.late += 1;
                self.latest = self.latest.max(late);
            }
            Cause::Generator | Cause::Greeting => {}
            Cause::Waiting => {
                self.held += 1;
                self.longest_held = self.longest_held.max(late);
            }
        }
    }

    /// Records `sessions` that were due before the load closed, but were never sent.
    pub(super) fn on_unsent(&mut self, sessions: u64) {
        self.unsent += sessions;
    }

    /// Returns the report's warnings about late and unsent calls. `rate` and `callers` are the
    /// plan's settings, which the warnings quote.
    pub(super) fn warnings(&self, rate: Rate, callers: u32) -> Vec<String> {
        let rate = rate.sessions_per_sec;
        let told = |duration: Duration| milliseconds(duration.as_secs_f64() * 1_000.0);
        let share = 100.0 * self.late as f64 / self.sent.max(1) as f64;
        let mut warnings = Vec::new();
        if share >= LATE_SHARE {
            warnings.push(format!(
                "the load generator was the limit: {share:.1} % of the calls were sent more than \
                 {} late, the latest by {}, and their latency includes that delay; lower --rate \
                 {rate} or give the bench a core of its own",
                told(LATE),
                told(self.latest),
            ));
        }
        if self.held > 0 {
            warnings.push(format!(
                "{} of {} calls were sent late, by up to {}: all --concurrency {callers} callers \
                 were waiting for answers, or the server took no more streams; latency counts from \
                 the time at which a call was due",
                self.held,
                self.sent,
                told(self.longest_held),
            ));
        }
        if self.unsent > 0 {
            warnings.push(format!(
                "{} sessions were due but not yet sent when the load ended, and are in none of the \
                 figures: the load had fallen behind its --rate {rate}",
                self.unsent
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arrivals::Arrivals;

    const MS: Duration = Duration::from_millis(1);

    fn warnings(lateness: &Lateness) -> Vec<String> {
        let rate = Rate {
            sessions_per_sec: 5_000.try_into().unwrap(),
            arrivals: Arrivals::Even,
        };
        lateness.warnings(rate, 8)
    }

    #[test]
    fn a_load_in_time_deserves_no_warning() {
        let mut lateness = Lateness::default();
        (0..1_000).for_each(|_| lateness.on_sent(MS / 10, Cause::Generator));
        (0..9).for_each(|_| lateness.on_sent(5 * MS, Cause::Generator));
        assert!(warnings(&lateness).is_empty(), "under one in a hundred");
    }

    #[test]
    fn a_late_generator_is_told_from_callers_that_wait() {
        let mut lateness = Lateness::default();
        (0..98).for_each(|_| lateness.on_sent(MS / 10, Cause::Generator));
        lateness.on_sent(7 * MS, Cause::Generator);
        lateness.on_sent(400 * MS, Cause::Waiting);
        let told = warnings(&lateness);
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told[0].contains("load generator was the limit: 1.0 %"));
        assert!(told[0].contains("7.00 ms"), "{told:?}");
        assert!(told[1].starts_with("1 of 100 calls were sent late"));
        assert!(told[1].contains("400 ms") && told[1].contains("--concurrency 8"));
    }

    #[test]
    fn what_was_never_sent_is_not_passed_over() {
        let mut lateness = Lateness::default();
        lateness.on_unsent(123);
        assert!(warnings(&lateness)[0].starts_with("123 sessions were due but not yet sent"));
    }
}
