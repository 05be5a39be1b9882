//! How many entries a linger may keep in one batch without risking their deadlines. All times are in
//! seconds. PURE.
//!
//! A linger may serve a quota of requests, so its batch stays whole unless the [`Forecast`] says that it will be slow.
//!
//! A linger may send no single call for long, so scouts cannot size the pieces. This assumes the worst instead:
//! that latency is proportional to size. But the rest of a split batch may wait for a round trip, and pays the
//! fixed cost again. So a size that was answered in time stays together until such batches time out.

mod forecast;

use std::time::{Duration, Instant};

use self::forecast::{Forecast, MIN_TELLING_ENTRIES};
use super::{Outcome, Profile, Sample};

/// A batch may take this fraction of its callers' timeout.
const AIM_OF_TIMEOUT: f64 = 0.4;
/// Batches that exceed that aim and succeed may grow until they take this fraction of the timeout.
const MOST_OF_TIMEOUT: f64 = 0.9;
/// The round trips that the last piece of a split batch may need: one to wait, and its own.
const SPLIT_ROUND_TRIPS: f64 = 2.0;
/// Minimum latency at which a batch's error may be somebody's timeout, as a fraction of the
/// callers' own timeout. `CUT_OF_SINGLE` must be met too.
const CUT_OF_TIMEOUT: f64 = 0.1;
/// Minimum latency at which a batch's error may be somebody's timeout, as a multiple of a single
/// call's latency. `CUT_OF_TIMEOUT` must be met too.
const CUT_OF_SINGLE: f64 = 2.0;
/// The timeout of callers without a deadline, until some give up.
const ASSUMED_TIMEOUT: f64 = 10.0;
/// If the first call takes this fraction of the timeout, the pieces of a batch cannot wait for each other.
const SLOW_OF_TIMEOUT: f64 = 0.25;
/// A batch that was given up is assumed to have needed this multiple of its time.
const GIVEN_UP_FACTOR: f64 = 4.0;
/// Splitting gains nothing if a batch is within this factor of the latency of one with half its entries.
const AS_QUICK: f64 = 1.25;
/// Each success multiplies the time after which callers are taken to leave, so that a few do not rule for good.
const LEFT_AFTER_RISE: f64 = 1.002;

/// What replies have shown of the batches that are answered in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LingerBound {
    forecast: Forecast,
    profile: Option<Profile>,
    /// The oldest batch in flight that is larger than `kept`. Its timeout is reported only when its permit
    /// returns, which is too late for the next burst.
    untried: Option<Untried>,
    /// The least latency for each entry since a batch last took too long.
    per_entry: Option<f64>,
    /// The entries that stay together whatever `per_entry` says.
    kept: u32,
    /// Whether a batch has timed out since the last one that succeeded.
    has_timed_out: bool,
    /// The latest success of the smallest size so far.
    smallest: Option<Success>,
    /// When callers without a deadline last gave up a batch.
    left_after: Option<f64>,
    /// When an error last cut a batch off, unless a slower one has succeeded since.
    cut_after: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
struct Untried {
    entries: u32,
    sent: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Success {
    entries: u32,
    rtt: f64,
}

impl LingerBound {
    /// How many of the entries that a linger has `gathered` stay together, if their callers wait for `timeout`.
    pub(super) fn most(&self, now: Instant, gathered: u32, timeout: Option<Duration>) -> u32 {
        let is_overdue = self.is_overdue(now, timeout);
        let timeout = self.seconds(timeout);
        if !is_overdue && self.is_quick(gathered, timeout) {
            gathered
        } else {
            self.piece(timeout).min(gathered)
        }
    }

    /// Starts from the policy's `profile`.
    pub(super) fn expect(&mut self, profile: Option<Profile>) {
        self.profile = profile;
        self.forecast.expect(profile);
        if let Some(profile) = profile {
            self.per_entry
                .get_or_insert(profile.latency().as_secs_f64());
        }
    }

    /// Whether a batch of `entries` is expected within the aim, or in time and no later than its pieces.
    fn is_quick(&self, entries: u32, timeout: f64) -> bool {
        // A profile without a cost is the setting for entries that may cost anything.
        if self.profile.is_some_and(|known| !known.has_entry_cost()) {
            return false;
        }
        self.forecast.latency(entries) <= self.allowed(timeout)
    }

    /// The latency up to which a batch is quick.
    fn allowed(&self, timeout: f64) -> f64 {
        let if_split = SPLIT_ROUND_TRIPS * self.forecast.latency(1);
        if_split.clamp(AIM_OF_TIMEOUT * timeout, MOST_OF_TIMEOUT * timeout)
    }

    /// Whether a batch of a new size is in flight, and already slow.
    pub(crate) fn is_overdue(&self, now: Instant, timeout: Option<Duration>) -> bool {
        let allowed = self.allowed(self.seconds(timeout));
        self.untried
            .is_some_and(|batch| (now - batch.sent).as_secs_f64() > allowed)
    }

    /// The most entries that are answered within `timeout` whatever they cost.
    fn piece(&self, timeout: f64) -> u32 {
        let in_time = self
            .per_entry
            .map_or(0.0, |per_entry| AIM_OF_TIMEOUT * timeout / per_entry);
        (in_time as u32).max(self.kept).max(1)
    }

    /// How long callers wait, whether or not they send a `timeout`.
    fn seconds(&self, timeout: Option<Duration>) -> f64 {
        let timeout = timeout.map(|timeout| timeout.as_secs_f64());
        timeout.or(self.left_after).unwrap_or(ASSUMED_TIMEOUT)
    }

    /// A linger's batch of `entries` leaves `now`.
    pub(super) fn on_sent(&mut self, now: Instant, entries: u32) {
        if entries > self.kept.max(1) {
            self.untried.get_or_insert(Untried { entries, sent: now });
        }
    }

    /// A batch has ended, perhaps by a shortcut. A success as large as the untried one also stands for that.
    pub(super) fn on_ended(&mut self, sample: &Sample) {
        let is_success = sample.outcome == Outcome::Success;
        self.untried.take_if(|batch| {
            batch.sent == sample.sent || is_success && sample.entries >= batch.entries
        });
    }

    pub(super) fn learn(&mut self, sample: &Sample) {
        self.on_ended(sample);
        let rtt = sample.rtt().as_secs_f64();
        let timeout = sample.patience.map(super::Patience::length);
        let per_entry = rtt / f64::from(sample.entries.max(1));
        match self.outcome_of(sample) {
            Outcome::Success => {
                self.left_after = self.left_after.map(|left| LEFT_AFTER_RISE * left);
                self.cut_after.take_if(|cut| rtt > *cut);
                let is_slow = rtt > AIM_OF_TIMEOUT * self.seconds(timeout);
                if is_slow || self.per_entry.is_none_or(|known| per_entry < known) {
                    self.per_entry = Some(per_entry);
                }
                let entries = sample.entries;
                if is_slow && entries >= MIN_TELLING_ENTRIES && self.profile.is_none() {
                    self.forecast.suspect(per_entry);
                }
                self.forecast.learn(Success { entries, rtt });
                self.keep(Success { entries, rtt }, self.seconds(timeout));
            }
            // If a small batch takes as long, this one was only sent too late.
            Outcome::TimedOut if self.smallest.is_some_and(|small| rtt < small.rtt) => {}
            Outcome::TimedOut if sample.entries > 1 => {
                // One batch of a safe size may have met a stall.
                let is_first = !std::mem::replace(&mut self.has_timed_out, true);
                let was_safe = sample.entries <= self.piece(self.seconds(timeout));
                if is_first && was_safe && self.smallest.is_some() {
                    return;
                }
                if sample.outcome != Outcome::TimedOut {
                    self.cut_after = Some(rtt);
                }
                if timeout.is_none() {
                    self.left_after = Some(rtt);
                }
                let known = self.per_entry.unwrap_or(0.0);
                let per_entry = known.max(GIVEN_UP_FACTOR * per_entry);
                self.per_entry = Some(per_entry);
                self.forecast = Forecast::proportional(per_entry);
                self.kept = 0;
            }
            // A method that only fails must not keep an assumption.
            Outcome::Failed if self.smallest.is_none() => self.per_entry = Some(per_entry),
            _ => {}
        }
    }

    /// Counts a late error as a timeout: a gateway, the server or the callers may have cut the batch off, each
    /// with another status. Otherwise bursts that are too large would never be split, since none of them succeeds.
    fn outcome_of(&self, sample: &Sample) -> Outcome {
        let timeout = self.seconds(sample.patience.map(super::Patience::length));
        let late = (CUT_OF_TIMEOUT * timeout).max(CUT_OF_SINGLE * self.forecast.latency(1));
        let may_be_cut = matches!(sample.outcome, Outcome::Failed | Outcome::Unavailable)
            && sample.entries > 1
            && sample.rtt().as_secs_f64() >= late;
        if may_be_cut {
            Outcome::TimedOut
        } else {
            sample.outcome
        }
    }

    /// Raises `kept` after a `batch` whose callers wait for `timeout`.
    fn keep(&mut self, batch: Success, timeout: f64) {
        if batch.entries > 1 {
            self.has_timed_out = false;
        } else if self.smallest.is_none() && batch.rtt > SLOW_OF_TIMEOUT * timeout {
            self.kept = u32::MAX;
        }
        self.kept = self.kept.max(batch.entries);
        if batch.rtt > AIM_OF_TIMEOUT * timeout {
            let timeout = self.cut_after.map_or(timeout, |cut| cut.min(timeout));
            let fitting = MOST_OF_TIMEOUT * timeout / batch.rtt * f64::from(batch.entries);
            self.kept = self.kept.max(fitting as u32);
        }
        let smallest = self.smallest.get_or_insert(batch);
        if batch.entries <= smallest.entries {
            *smallest = batch;
        } else if batch.rtt <= AS_QUICK * smallest.rtt && batch.entries / 2 >= smallest.entries {
            self.kept = self.kept.max(batch.entries.saturating_mul(2));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::HeldBack;

    /// A batch whose callers sent no deadline.
    fn batch(entries: u32, millis: u64, outcome: Outcome) -> Sample {
        let sent = Instant::now();
        Sample {
            sent,
            now: sent + Duration::from_millis(millis),
            entries,
            in_flight: 1,
            held_back: HeldBack::Nothing,
            backlog: 0,
            patience: None,
            outcome,
        }
    }

    #[test]
    fn a_cancelled_first_burst_splits_the_next_but_an_error_does_not() {
        for (millis, most) in [(300, 50), (1_000, 5)] {
            let mut bound = LingerBound::default();
            bound.learn(&batch(50, millis, Outcome::Failed));
            assert_eq!(bound.most(Instant::now(), 50, None), most);
        }
    }

    #[test]
    fn a_late_error_of_any_status_splits_the_next_burst() {
        for outcome in [Outcome::Failed, Outcome::Unavailable] {
            let mut bound = LingerBound::default();
            bound.learn(&batch(1, 100, Outcome::Success));
            bound.learn(&batch(50, 300, outcome));
            assert_eq!(bound.most(Instant::now(), 50, None), 50);
            bound.learn(&batch(50, 3_000, outcome));
            assert!(bound.most(Instant::now(), 50, None) <= 25);
        }
    }

    #[test]
    fn slow_batches_grow_only_towards_the_time_of_a_late_error() {
        let mut bound = LingerBound::default();
        bound.learn(&batch(1, 200, Outcome::Success));
        bound.cut_after = Some(6.0);
        bound.learn(&batch(23, 4_600, Outcome::Success));
        assert!((23..30).contains(&bound.most(Instant::now(), 40, None)));
    }

    #[test]
    fn one_slow_small_batch_splits_no_burst() {
        for replies in [&[(1, 200), (2, 900)][..], &[(3, 4_500)]] {
            let mut bound = LingerBound::default();
            for &(entries, millis) in replies {
                bound.learn(&batch(entries, millis, Outcome::Success));
            }
            assert_eq!(bound.most(Instant::now(), 50, None), 50);
        }
    }

    #[test]
    fn quick_pieces_end_the_split_after_a_stall() {
        let mut bound = LingerBound::default();
        bound.learn(&batch(50, 5_000, Outcome::TimedOut));
        assert_eq!(bound.most(Instant::now(), 50, None), 5);
        for entries in [5, 30] {
            bound.learn(&batch(entries, 300, Outcome::Success));
        }
        assert_eq!(bound.most(Instant::now(), 250, None), 250);
    }
}
