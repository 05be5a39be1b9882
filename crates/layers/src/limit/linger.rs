//! Decides how many of the entries that a linger has gathered may share one batch without missing
//! their deadlines. The default rule updates a [`LingerBound`] from replies, and the scheduler
//! consults it when it cuts a batch. All times are in seconds. PURE (no clock, IO or async).
//!
//! A user may have set the linger to stay within a quota of requests, so the entries stay together
//! unless the [`Forecast`] predicts a slow batch. A slow batch is split into *pieces*.
//!
//! Under a linger, no single call may be sent for a long time, so scouts cannot measure what an
//! entry costs. Pieces are sized for the worst case instead, in which latency is proportional to
//! size. But splitting has a price: later pieces may wait for a round trip, and each pays a
//! request's fixed cost again. A size that was answered in time therefore stays together until
//! batches time out.
//!
//! For example, callers wait for 5 s, and the first batch, of 50 entries, times out. It is assumed
//! to have needed 4 × 5 s, or 0.4 s an entry. A batch should take 40 % of the timeout, or 2 s, so
//! the next burst is split into pieces of 5 entries.

mod forecast;

use std::time::{Duration, Instant};

use self::forecast::{Forecast, MIN_CONCLUSIVE_ENTRIES};
use super::{Outcome, Profile, Sample};

/// The *aim*: the latency for which a batch is sized, as a fraction of its callers' timeout.
const AIM_OF_TIMEOUT: f64 = 0.4;
/// The highest latency that is ever planned for a batch, as a fraction of the timeout. Batches that
/// succeed although they exceed the aim may grow up to it.
const MOST_OF_TIMEOUT: f64 = 0.9;
/// Number of round trips that the last piece of a split batch may need: it waits for one, and takes
/// one itself.
const SPLIT_ROUND_TRIPS: f64 = 2.0;
/// Minimum latency at which a batch's error is treated as a timeout, as a fraction of the callers'
/// timeout. `CUT_OF_SINGLE` must be met too.
const CUT_OF_TIMEOUT: f64 = 0.1;
/// Minimum latency at which a batch's error is treated as a timeout, as a multiple of a single
/// call's latency. `CUT_OF_TIMEOUT` must be met too.
const CUT_OF_SINGLE: f64 = 2.0;
/// Timeout assumed for callers without a deadline, until one of their batches times out.
const ASSUMED_TIMEOUT: f64 = 10.0;
/// If the first success is a single call that takes more than this fraction of the timeout, batches
/// are not split: one piece would have no time to wait for another.
const SLOW_OF_TIMEOUT: f64 = 0.25;
/// A batch that timed out is assumed to have needed this multiple of the time that it ran.
const GIVEN_UP_FACTOR: f64 = 4.0;
/// If a batch has at least twice the entries of the smallest one and takes at most this multiple of
/// its latency, splitting gains nothing. Twice the batch's size may then stay together.
const AS_QUICK: f64 = 1.25;
/// Factor by which each success raises `learned_timeout`, so that a few impatient callers do not set the
/// assumed timeout permanently.
const LEARNED_TIMEOUT_RISE: f64 = 1.002;

/// Estimates the largest batch that a linger can send and still have answered in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct LingerBound {
    forecast: Forecast,
    profile: Option<Profile>,
    /// The oldest batch in flight that is larger than `kept`. It is tracked because its timeout is
    /// reported only when its permit returns, which is too late for sizing the next burst.
    untried: Option<Untried>,
    /// The worst-case time of an entry, by which pieces are sized. This is the lowest latency per
    /// entry since a batch last exceeded the aim or timed out.
    per_entry: Option<f64>,
    /// The number of entries that stay together regardless of `per_entry`.
    kept: u32,
    /// Whether a merged batch has timed out since a merged batch last succeeded.
    has_timed_out: bool,
    /// The smallest batch that has succeeded; of equal sizes, the latest.
    smallest: Option<Success>,
    /// The timeout learned for callers without a deadline: how long their batch ran when it last
    /// timed out.
    learned_timeout: Option<f64>,
    /// The latency of the latest error that was treated as a timeout. A slower success clears it.
    cut_after: Option<f64>,
}

/// A batch in flight whose size is not yet known to be safe.
#[derive(Clone, Copy, Debug)]
struct Untried {
    entries: u32,
    sent: Instant,
}

/// The size and latency of a batch that succeeded.
#[derive(Clone, Copy, Debug)]
struct Success {
    entries: u32,
    rtt: f64,
}

impl LingerBound {
    /// Returns how many of the `gathered` entries stay in one batch, if their callers wait for
    /// `timeout`.
    pub(super) fn most(&self, now: Instant, gathered: u32, timeout: Option<Duration>) -> u32 {
        let is_overdue = self.is_overdue(now, timeout);
        let timeout = self.seconds(timeout);
        if !is_overdue && self.is_quick(gathered, timeout) {
            gathered
        } else {
            self.piece(timeout).min(gathered)
        }
    }

    /// Takes the initial estimates from the policy's `profile`.
    pub(super) fn expect(&mut self, profile: Option<Profile>) {
        self.profile = profile;
        self.forecast.expect(profile);
        if let Some(profile) = profile {
            self.per_entry
                .get_or_insert(profile.latency().as_secs_f64());
        }
    }

    /// Returns whether a batch of `entries` is predicted to be quick enough to stay whole.
    fn is_quick(&self, entries: u32, timeout: f64) -> bool {
        // If the profile gives no entry cost, entries may be arbitrarily costly.
        if self.profile.is_some_and(|known| !known.has_entry_cost()) {
            return false;
        }
        self.forecast.latency(entries) <= self.allowed(timeout)
    }

    /// Returns the highest latency at which a batch stays whole. That is the time that its pieces
    /// would need, but no less than the aim and no more than `MOST_OF_TIMEOUT` of the timeout.
    fn allowed(&self, timeout: f64) -> f64 {
        let if_split = SPLIT_ROUND_TRIPS * self.forecast.latency(1);
        if_split.clamp(AIM_OF_TIMEOUT * timeout, MOST_OF_TIMEOUT * timeout)
    }

    /// Returns whether a batch of an untried size has been in flight for longer than a batch should
    /// take.
    pub(crate) fn is_overdue(&self, now: Instant, timeout: Option<Duration>) -> bool {
        let allowed = self.allowed(self.seconds(timeout));
        self.untried
            .is_some_and(|batch| (now - batch.sent).as_secs_f64() > allowed)
    }

    /// Returns the size of a piece: the entries that meet the aim even if latency is proportional
    /// to size, but at least `kept`.
    fn piece(&self, timeout: f64) -> u32 {
        let in_time = self
            .per_entry
            .map_or(0.0, |per_entry| AIM_OF_TIMEOUT * timeout / per_entry);
        (in_time as u32).max(self.kept).max(1)
    }

    /// Returns the callers' `timeout` in seconds, or the learned or assumed one if they have none.
    fn seconds(&self, timeout: Option<Duration>) -> f64 {
        let timeout = timeout.map(|timeout| timeout.as_secs_f64());
        timeout.or(self.learned_timeout).unwrap_or(ASSUMED_TIMEOUT)
    }

    /// Records that a batch of `entries`, gathered by a linger, is sent `now`.
    pub(super) fn on_sent(&mut self, now: Instant, entries: u32) {
        if entries > self.kept.max(1) {
            self.untried.get_or_insert(Untried { entries, sent: now });
        }
    }

    /// Stops tracking the untried batch if it has ended, or if a batch at least as large has
    /// succeeded. Unlike `learn`, this is also called for replies that skip the work, such as cache
    /// hits.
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
                self.learned_timeout = self.learned_timeout.map(|left| LEARNED_TIMEOUT_RISE * left);
                self.cut_after.take_if(|cut| rtt > *cut);
                let is_slow = rtt > AIM_OF_TIMEOUT * self.seconds(timeout);
                if is_slow || self.per_entry.is_none_or(|known| per_entry < known) {
                    self.per_entry = Some(per_entry);
                }
                let entries = sample.entries;
                if is_slow && entries >= MIN_CONCLUSIVE_ENTRIES && self.profile.is_none() {
                    self.forecast.suspect(per_entry);
                }
                self.forecast.learn(Success { entries, rtt });
                self.keep(Success { entries, rtt }, self.seconds(timeout));
            }
            // Even the smallest batch took longer than this one ran. So this batch was sent too
            // close to its deadline, and its size is not to blame.
            Outcome::TimedOut if self.smallest.is_some_and(|small| rtt < small.rtt) => {}
            Outcome::TimedOut if sample.entries > 1 => {
                // Ignore a first timeout at a size that seemed safe: the upstream may have stalled.
                let is_first = !std::mem::replace(&mut self.has_timed_out, true);
                let was_safe = sample.entries <= self.piece(self.seconds(timeout));
                if is_first && was_safe && self.smallest.is_some() {
                    return;
                }
                if sample.outcome != Outcome::TimedOut {
                    self.cut_after = Some(rtt);
                }
                if timeout.is_none() {
                    self.learned_timeout = Some(rtt);
                }
                let known = self.per_entry.unwrap_or(0.0);
                let per_entry = known.max(GIVEN_UP_FACTOR * per_entry);
                self.per_entry = Some(per_entry);
                self.forecast = Forecast::proportional(per_entry);
                self.kept = 0;
            }
            // Until the first success, learn from errors. A method that only fails would otherwise
            // keep the assumed value forever.
            Outcome::Failed if self.smallest.is_none() => self.per_entry = Some(per_entry),
            _ => {}
        }
    }

    /// Returns the sample's outcome, but treats a merged batch's late error as a timeout. A
    /// gateway, the server or the callers may have cut the batch off, each with a different status.
    /// Without this, oversized bursts would never be split, since none of them succeeds.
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

    /// Raises `kept` after a successful `batch`, whose callers wait for `timeout`.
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

    /// Returns the sample of a batch whose callers sent no deadline.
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
