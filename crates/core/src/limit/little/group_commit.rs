//! Recognises an upstream that commits in groups, and finds the limit that it needs. PURE.
//!
//! A group commit takes all batches that wait in one sync, and answers them together. Latency
//! grows with each batch in flight, as in front of a queue, but throughput does, too: with k
//! batches a sync takes `A + B·k`, and the fixed part A is shared by more of them. So neither the
//! unloaded latency nor a few percent more in flight shows how far it pays to go.
//!
//! The answers do. They come in groups, whose sizes vary from one sync to the next. From the
//! time that groups of different sizes take, least squares give A and B, and how sure that is.
//! The limit is where only a small part of a sync is still fixed cost.
//!
//! Among many sidecars, answers also come together at an upstream that takes one batch at a time:
//! batches of ours that left together stand next to each other in its queue, and all the others
//! stand between them and our next ones. So once answers begin to come together, batches are
//! *paced*. A queue answers them as far apart as they left; a group commit together all the same.

use std::time::{Duration, Instant};

use super::super::rule::Sample;

/// Two answers belong together if they are closer than this part of the usual gap, which is R/L
/// by Little's law.
const CLOSE: f64 = 0.1;
/// The part of the answers that come together with the one before, from which on an upstream
/// commits in groups. Latencies that scatter by their own size reach 0.2.
const GROUPED: f64 = 0.35;
/// … and the part from which on it surely does.
const SURELY: f64 = 0.7;
/// From this part on, batches are paced …
const SUSPECTED: f64 = 0.25;
/// … by this part of the usual gap, if that is at least so many seconds: a timer may fire a
/// millisecond late.
const PACE: f64 = 0.4;
const MIN_PACE: f64 = 0.001;
/// With L batches in flight two groups take turns, and the part is `1 − 2/L`. So below this L, answers
/// that come one by one are no reason to forget a group commit, and to stay there for good.
const VISIBLE: u32 = 4;
/// Nor do they say much against one that is not known yet. They weigh this much with up to two batches
/// in flight, and with three.
const WEIGHT_OF_TWO: f64 = 0.2;
const WEIGHT_OF_THREE: f64 = 0.6;
/// The weight of the newest answer in that part.
const GAIN: f64 = 0.03;
/// The part of the memory that is kept with each group.
const KEEP: f64 = 0.995;
/// With fewer groups than this nothing is known.
const ENOUGH: f64 = 3.0;
/// The part of a sync that may still be fixed cost. Every other sync takes few batches only,
/// those that came first after the one before; so the fixed cost of two syncs counts.
const FIXED: f64 = 0.015;
/// How many deviations of the fixed cost are taken off it: too much in flight is worse than too
/// little.
const DOUBT: f64 = 0.5;
/// If more than the first part of the answers come together, the limit is at least the second. With
/// fewer in flight the groups hardly differ, and a fixed cost that is in doubt would stay so.
const MOSTLY: f64 = 0.5;
const MIN_LIMIT: f64 = 6.0;
/// The part of the callers' demand that is kept with each batch.
const FADES: f64 = 0.995;
/// How many batches less than the callers can fill are in flight: a window has to fill, too.
const LEFT: f64 = 1.5;

/// What the answers say about groups.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    last: Option<Instant>,
    /// The part of the answers that came together with the one before.
    together: f64,
    /// When the latest group of answers began, and its size.
    group: Option<(Instant, f64)>,
    /// When the group before it began.
    before: Option<Instant>,
    /// For the line through the groups' sizes k and seconds t: Σ1, Σk, Σt, Σk², Σkt and Σt².
    sums: [f64; 6],
    /// How many full batches all callers together could fill at most.
    demand: f64,
}

impl GroupCommit {
    pub(super) fn learn(&mut self, sample: &Sample) {
        #[allow(clippy::cast_precision_loss)]
        let behind = sample.backlog as f64 / f64::from(sample.entries.max(1));
        let in_flight = f64::from(sample.in_flight.max(1));
        self.demand = (in_flight + behind).max(self.demand * FADES);
        if !sample.is_pressed() {
            return self.pause();
        }
        let usual = sample.rtt().as_secs_f64() / in_flight;
        let last = self.last.replace(sample.now);
        let gap = last.map(|last| sample.now.saturating_duration_since(last).as_secs_f64());
        let close = gap.is_some_and(|gap| gap < CLOSE * usual);
        let tells = match sample.in_flight {
            _ if close => 1.0,
            VISIBLE.. => 1.0,
            _ if self.is_seen() => 0.0,
            ..=2 => WEIGHT_OF_TWO,
            _ => WEIGHT_OF_THREE,
        };
        if gap.is_some() {
            self.together += tells * GAIN * (f64::from(u8::from(close)) - self.together);
        }
        match &mut self.group {
            Some((_, size)) if close => *size += 1.0,
            _ => self.end_group(sample.now),
        }
    }

    /// The group is complete: another one begins now.
    fn end_group(&mut self, now: Instant) {
        let Some((began, size)) = self.group.replace((now, 1.0)) else {
            return;
        };
        if let Some(before) = self.before.replace(began) {
            let (k, t) = (size, began.saturating_duration_since(before).as_secs_f64());
            for (sum, term) in self.sums.iter_mut().zip([1.0, k, t, k * k, k * t, t * t]) {
                *sum = *sum * KEEP + term;
            }
        }
    }

    /// What comes next does not follow what came before.
    pub(super) const fn pause(&mut self) {
        (self.last, self.group, self.before) = (None, None, None);
    }

    /// Whether answers come in groups.
    pub(super) fn is_seen(&self) -> bool {
        self.together > GROUPED
    }

    /// Whether they surely do: most answers come together with others.
    pub(super) fn is_sure(&self) -> bool {
        self.together > SURELY
    }

    /// How far apart batches have to leave, for answers that come together to show a group commit.
    /// They usually come `usual` seconds apart.
    pub(super) fn gap(&self, usual: f64) -> Option<Duration> {
        let paces = self.together >= SUSPECTED && PACE * usual >= MIN_PACE;
        paces.then(|| Duration::from_secs_f64(PACE * usual))
    }

    /// The limit that a group commit needs, but no more than callers can fill; `None` while that is
    /// unknown.
    pub(super) fn limit(&self) -> Option<f64> {
        let least = (self.together > MOSTLY).then_some(MIN_LIMIT);
        let limit = self.fitted().into_iter().chain(least).reduce(f64::max)?;
        Some(limit.min(self.demand - LEFT))
    }

    /// The limit at which hardly any of a sync is fixed cost.
    fn fitted(&self) -> Option<f64> {
        let groups = self.sums[0];
        let [_, k, t, k_k, k_t, t_t] = self.sums.map(|sum| sum / groups);
        let variance = k_k - k * k;
        // Groups that hardly differ in size say nothing about the slope.
        if groups < ENOUGH || variance < 0.01 * k * k {
            return None;
        }
        let slope = ((k_t - k * t) / variance).clamp(0.0, t / k);
        // What the line leaves of the variance of t tells how well its ends are known.
        let rest = t_t - t * t - slope * (k_t - k * t);
        let deviation = (rest.max(0.0) / groups * (1.0 + k * k / variance)).sqrt();
        let fixed = (t - slope * k - DOUBT * deviation).max(0.0);
        Some(fixed / slope.max(f64::MIN_POSITIVE) * (1.0 - FIXED) / FIXED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{HeldBack, Outcome, rule::tests::sample};

    /// Answers in groups of the given sizes, each of which took `2 + k/4` ms.
    fn after(sizes: impl Iterator<Item = u32>) -> GroupCommit {
        after_uneven(sizes.map(|size| (size, 2_000)))
    }

    /// The same, with the fixed cost of each sync in microseconds.
    fn after_uneven(syncs: impl Iterator<Item = (u32, u64)>) -> GroupCommit {
        let (mut seen, mut now) = (GroupCommit::default(), Instant::now());
        for (size, fixed) in syncs {
            now += Duration::from_micros(fixed) + size * Duration::from_micros(250);
            for _ in 0..size {
                seen.learn(&Sample {
                    sent: now - Duration::from_millis(10),
                    now,
                    entries: 100,
                    in_flight: 10,
                    held_back: HeldBack::Batch,
                    backlog: 1_000_000,
                    patience: None,
                    outcome: Outcome::Success,
                });
            }
        }
        seen
    }

    #[test]
    fn answers_that_come_together_give_the_fixed_cost_of_a_sync_and_so_the_limit() {
        let seen = after((0..60).map(|n| if n % 2 == 0 { 1 } else { 9 }));
        assert!(seen.is_seen());
        // A = 2 ms and B = 0.25 ms: eight batches cost as much as the sync itself.
        let limit = seen.limit().expect("groups differ");
        assert!((limit - 8.0 * 0.985 / 0.015).abs() < 1.0, "{limit}");
    }

    #[test]
    fn the_less_sure_the_fixed_cost_is_the_lower_is_the_limit() {
        let after = |syncs: usize| {
            let sizes = [1, 9].into_iter().cycle();
            let fixed = [2_600, 2_600, 1_400, 1_400].into_iter().cycle();
            after_uneven(sizes.zip(fixed).take(syncs)).limit()
        };
        let (few, many) = (after(13).expect("enough"), after(401).expect("enough"));
        assert!(few < 0.95 * many, "{few} after a few, {many} after many");
    }

    #[test]
    fn groups_that_are_all_alike_say_nothing_of_the_fixed_cost_but_get_room_to_differ() {
        let seen = after([3; 60].into_iter());
        assert_eq!((seen.fitted(), seen.limit()), (None, Some(6.0)));
    }

    #[test]
    fn a_group_commit_is_not_forgotten_while_too_few_are_in_flight_to_see_it() {
        for (in_flight, is_seen) in [(2, true), (3, true), (10, false)] {
            let mut seen = after([1, 9].repeat(30).into_iter());
            let mut one = sample(Duration::from_millis(10), in_flight, Outcome::Success);
            for _ in 0..200 {
                one.sent += Duration::from_millis(5);
                one.now += Duration::from_millis(5);
                seen.learn(&one);
            }
            assert_eq!(seen.is_seen(), is_seen, "{in_flight} in flight");
        }
    }

    #[test]
    fn a_group_commit_is_found_with_three_batches_in_flight() {
        let mut seen = GroupCommit::default();
        let mut one = sample(Duration::from_millis(10), 3, Outcome::Success);
        for ms in [5, 5, 0].repeat(100) {
            one.sent += Duration::from_millis(ms);
            one.now += Duration::from_millis(ms);
            seen.learn(&one);
        }
        assert!(seen.is_seen());
    }

    #[test]
    fn batches_are_paced_once_answers_come_together_and_only_as_finely_as_a_timer_can() {
        let together = after([1, 9].repeat(30).into_iter());
        assert_eq!(together.gap(0.01), Some(Duration::from_millis(4)));
        assert_eq!(together.gap(0.002), None);
        assert_eq!(after((0..60).map(|_| 1)).gap(0.01), None);
    }

    #[test]
    fn answers_that_come_one_by_one_are_no_groups() {
        assert!(!after((0..60).map(|_| 1)).is_seen());
    }
}
