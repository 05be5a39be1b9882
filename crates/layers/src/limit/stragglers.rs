//! Detects *stragglers*: batches that take so much longer than usual that they stop counting
//! against the limit. Each class of the limiter has one `Stragglers`. PURE.
//!
//! A limit of one is right for a serial upstream, and for a load so light that no calls queue. But
//! one hung call would then block all others, although the upstream is idle. A batch that has been
//! in flight for about four times the usual latency is therefore *late*: it keeps its permit, but
//! no longer counts against the limit. The *usual latency* is an estimate of the 95th percentile.
//! Under a rule that paces batches, as the default does, no batch is late sooner than `LOST_AFTER`.
//!
//! The whole upstream may have stalled, rather than one batch. So until a reply arrives, the wait
//! doubles for each further straggler. With a usual latency of 2 ms, batches become late after 10,
//! 30, 70 and 150 ms. A stall of k times the first wait thus admits only about log₂ k extra
//! batches.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Minimum time before a batch is presumed lost, under a rule that paces batches. When an overload
/// begins, the batches of a whole fleet are late at once, and each extra batch lengthens the
/// upstream's queue.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(2);

/// Factor by which the usual latency rises with each batch that exceeds it.
const STEP: f64 = 1.5;
/// Target share of batches that exceed the usual latency. Each quicker batch lowers the estimate by
/// just enough for it to settle at that percentile. This is also the threshold of `is_outlier`.
const ABOVE: f64 = 0.05;
/// A batch is late after this multiple of the usual latency, plus `LATE_SECONDS`.
const LATE_LATENCIES: f64 = 4.0;
/// Slack added to the time after which a batch is late, in seconds.
const LATE_SECONDS: f64 = 0.002;
/// Time after which a batch is late while no latency is known, in seconds.
const FIRST: f64 = 0.1;
/// Weight of the newest success in the moving average `overtaken`.
const OVERTAKEN_GAIN: f64 = 0.01;
/// Maximum number of times that the wait for a straggler doubles.
const MOST_DOUBLINGS: i32 = 16;

/// Tracks the batches in flight, and which of them are late. Batches are numbered from 1, in the
/// order in which they are sent.
#[derive(Debug, Default)]
pub(super) struct Stragglers {
    /// The send time of each batch that still counts against the limit, by its number.
    counted: BTreeMap<u64, Instant>,
    /// The number of the latest batch that was sent.
    next: u64,
    /// The number of batches in flight that are late, and no longer count against the limit.
    passed: u32,
    /// When a late batch last made room for another.
    last: Option<Instant>,
    /// How many late batches have made room since the last reply. Each doubles the wait for the
    /// next.
    doublings: i32,
    /// The number of the newest batch that succeeded without being late.
    newest: u64,
    /// The value of `next` when a slow failure was last sampled. Slow failures of batches up to
    /// this number are attributed to the same stall.
    paused: u64,
    /// The value of `next` when the usual latency was last found to be based on shortcuts.
    restarted: u64,
    /// Moving average of the share of successes that were late, and were overtaken by a newer
    /// batch.
    overtaken: f64,
    /// The usual latency in seconds: 19 of 20 batches are answered within it. `None` before the
    /// first sample.
    usual: Option<f64>,
    /// Minimum time before a batch is late. Zero unless the rule paces batches.
    least_patience: Duration,
}

impl Stragglers {
    pub(super) const fn set_least_patience(&mut self, least_patience: Duration) {
        self.least_patience = least_patience;
    }

    /// Returns whether the rule paces batches, and no latency is known yet. A late batch may then
    /// just be a normal, slow one.
    pub(super) const fn is_cold(&self) -> bool {
        self.usual.is_none() && !self.least_patience.is_zero()
    }

    pub(super) const fn has_sent(&self) -> bool {
        self.next > 0
    }

    /// Records that a batch is being sent, and returns its number.
    pub(super) fn sent(&mut self, now: Instant) -> u64 {
        self.next += 1;
        self.counted.insert(self.next, now);
        self.next
    }

    /// Records that a batch has ended. Returns whether it was late, and so had stopped counting
    /// against the limit.
    pub(super) fn gone(&mut self, number: u64) -> bool {
        let late = self.counted.remove(&number).is_none();
        self.passed -= u32::from(late);
        late
    }

    /// Records a success, and updates the share of successes that were late and overtaken.
    pub(super) fn succeeded(&mut self, number: u64, late: bool) {
        if !late {
            self.newest = self.newest.max(number);
        }
        let overtaken = f64::from(u8::from(late && number < self.newest));
        self.overtaken += OVERTAKEN_GAIN * (overtaken - self.overtaken);
    }

    /// Returns whether a late success is an outlier, which must not affect the usual latency: a
    /// newer batch has succeeded in time, and few batches are overtaken like this. If many are (all
    /// writes, for example), those batches are queueing, and their latency must be sampled.
    pub(super) const fn is_outlier(&self, number: u64) -> bool {
        number < self.newest && self.overtaken <= ABOVE
    }

    /// Resets the usual latency to `rtt`, because the samples so far were shortcuts such as cache
    /// hits.
    pub(super) const fn restart(&mut self, rtt: Duration) {
        self.usual = Some(rtt.as_secs_f64());
        self.restarted = self.next;
    }

    /// Returns whether this batch was sent before the latency of real work was known, under a rule
    /// that paces batches.
    pub(super) const fn was_unmeasured(&self, number: u64) -> bool {
        self.is_cold() || number <= self.restarted
    }

    /// Samples the latency of a successful batch, and resets the doubling.
    pub(super) fn answered(&mut self, rtt: Duration) {
        self.doublings = 0;
        self.took(rtt);
    }

    /// Samples the latency of a failed batch, and resets the doubling. Batches that fail after the
    /// same stall, such as a leader election, give only one sample. Otherwise the stall would
    /// become the usual latency, and batches that still hang would not be late.
    pub(super) fn failed(&mut self, number: u64, rtt: Duration) {
        self.doublings = 0;
        if rtt.as_secs_f64() > self.patience() {
            if number <= self.paused {
                return;
            }
            self.paused = self.next;
        }
        self.took(rtt);
    }

    /// Returns the time after which a batch is late, in seconds, before any doubling.
    fn patience(&self) -> f64 {
        self.usual
            .map_or(FIRST, |usual| LATE_LATENCIES * usual + LATE_SECONDS)
            .max(self.least_patience.as_secs_f64())
    }

    /// Updates the usual latency with a batch that took `rtt`, whether it was answered or timed
    /// out.
    pub(super) fn took(&mut self, rtt: Duration) {
        let rtt = rtt.as_secs_f64();
        // Treat an estimate of zero, from a clock that stood still, as no estimate: multiplying
        // could never raise it.
        self.usual = Some(match self.usual.filter(|usual| *usual > 0.0) {
            None => rtt,
            Some(usual) if rtt > usual => usual * STEP,
            Some(usual) => usual * STEP.powf(-ABOVE / (1.0 - ABOVE)),
        });
    }

    /// Returns whether an older batch than this one is still in flight. Any late batch counts as
    /// older.
    pub(super) fn has_older(&self, number: u64) -> bool {
        self.passed > 0 || self.counted.range(..number).next().is_some()
    }

    /// Returns the number of late batches in flight.
    pub(super) const fn passed(&self) -> u32 {
        self.passed
    }

    /// Returns when the oldest batch that still counts will be late, or `None` if no batch counts.
    pub(super) fn late_at(&self) -> Option<Instant> {
        let (_, &sent) = self.counted.first_key_value()?;
        let since = self.last.map_or(sent, |last| last.max(sent));
        let patience = self.patience() * 2_f64.powi(self.doublings.min(MOST_DOUBLINGS));
        since.checked_add(Duration::from_secs_f64(patience))
    }

    /// Marks the oldest batch that still counts as late. If the limit has fallen, this may not free
    /// a permit. `makes_room` is then false, and the wait for the next straggler neither restarts
    /// nor doubles.
    pub(super) fn pass(&mut self, now: Instant, makes_room: bool) {
        if self.counted.pop_first().is_some() {
            self.passed += 1;
            if makes_room {
                self.doublings += 1;
                self.last = Some(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn what_is_usual_is_what_nineteen_of_twenty_take_at_most() {
        let mut stragglers = Stragglers::default();
        let mut rng = fastrand::Rng::with_seed(7);
        let (mut above, mut sum) = (0, 0.0);
        for n in 0..20_000 {
            let rtt = MS.mul_f64(1.0 + 9.0 * rng.f64());
            let usual = stragglers.usual.unwrap_or_default();
            stragglers.answered(rtt);
            if n >= 1_000 {
                above += u32::from(rtt.as_secs_f64() > usual);
                sum += usual;
            }
        }
        let (above, usual) = (f64::from(above) / 19_000.0, sum / 19_000.0);
        assert!((0.045..0.055).contains(&above), "{above}");
        // The estimate moves in steps of 50 % around the true 95th percentile, 9.55 ms.
        assert!((0.009..0.014).contains(&usual), "{usual}");
    }

    #[test]
    fn in_a_pause_of_the_whole_upstream_each_waits_twice_as_long_as_the_one_before() {
        let mut stragglers = Stragglers::default();
        let start = Instant::now();
        stragglers.answered(2 * MS);
        for _ in 0..10 {
            stragglers.sent(start);
        }
        let mut late = Vec::new();
        while late.len() < 4 {
            let at = stragglers.late_at().expect("there are more");
            stragglers.pass(at, true);
            late.push((at - start).as_millis());
        }
        assert_eq!(late, [10, 30, 70, 150]);
        stragglers.answered(2 * MS);
        let next = stragglers.late_at().expect("there are more");
        assert_eq!((next - start).as_millis().div_ceil(10), 16, "not 310");
    }

    #[test]
    fn a_clock_that_stood_still_at_first_makes_no_later_batch_late() {
        let mut stragglers = Stragglers::default();
        stragglers.answered(Duration::ZERO);
        (0..20).for_each(|_| stragglers.answered(30 * MS));
        let now = Instant::now();
        stragglers.sent(now);
        let late = stragglers.late_at().expect("it is in flight");
        assert!(late - now > 100 * MS, "{:?}", late - now);
    }

    #[test]
    fn who_was_late_is_known_when_it_comes() {
        let mut stragglers = Stragglers::default();
        let now = Instant::now();
        let [late, other] = [0; 2].map(|_| stragglers.sent(now));
        stragglers.pass(now + MS, true);
        assert_eq!(stragglers.passed(), 1);
        assert!(!stragglers.gone(other));
        assert!(stragglers.gone(late));
        assert_eq!((stragglers.passed(), stragglers.late_at()), (0, None));
    }

    #[test]
    fn failures_after_one_pause_do_not_make_it_usual() {
        let (mut stragglers, now) = (Stragglers::default(), Instant::now());
        stragglers.answered(10 * MS);
        let _hangs = stragglers.sent(now);
        let mut late_after_a_round = || {
            for number in [(); 20].map(|()| stragglers.sent(now)) {
                stragglers.gone(number);
                stragglers.failed(number, 2_000 * MS);
            }
            stragglers.late_at().unwrap() - now
        };
        assert!(late_after_a_round() < 100 * MS);
        let is_learned = (0..12).any(|_| late_after_a_round() > 2_000 * MS);
        assert!(is_learned, "failures that stay slow are usual");
    }
}
