//! Tests what the `Little` rule learns from scripted replies. The simulator tests it with whole
//! fleets.

use super::*;
use crate::limit::{HeldBack, Patience};

const MS: Duration = Duration::from_millis(1);

struct Bench {
    rule: Little,
    now: Instant,
}

impl Bench {
    fn new() -> Self {
        Self {
            rule: Little::new(1, 256),
            now: Instant::now(),
        }
    }

    /// Returns a bench whose rule has seen ten successive single calls of `millis` milliseconds
    /// each.
    fn warm(millis: u32) -> Self {
        let mut bench = Self::new();
        bench.replies(10, millis, 1, Outcome::Success);
        bench
    }

    fn sample(&self, rtt: Duration, in_flight: u32, outcome: Outcome) -> Sample {
        Sample {
            sent: self.now,
            now: self.now + rtt,
            entries: 1,
            in_flight,
            held_back: HeldBack::Nothing,
            backlog: 0,
            patience: None,
            outcome,
        }
    }

    /// Feeds the rule `count` replies of one entry that take `millis` milliseconds each. They are
    /// evenly spaced, so that `in_flight` of them overlap.
    fn replies(&mut self, count: u32, millis: u32, in_flight: u32, outcome: Outcome) {
        for _ in 0..count {
            self.rule
                .learn(&self.sample(millis * MS, in_flight, outcome));
            self.now += millis * MS / in_flight + Duration::from_micros(1);
        }
    }

    /// Sends a batch of `entries` with a scout right behind it, and feeds the rule both replies in
    /// the order in which they arrive.
    fn pair(&mut self, entries: u32, batch_millis: u32, scout_millis: u32) {
        let batch = Sample {
            entries,
            ..self.sample(batch_millis * MS, 1, Outcome::Success)
        };
        self.now += Duration::from_micros(1);
        let scout = self.sample(scout_millis * MS, 2, Outcome::Success);
        self.rule.leaves(batch.sent, entries, 0);
        self.rule.leaves(scout.sent, 1, 0);
        self.rule.was_scout();
        let mut both = [batch, scout];
        both.sort_by_key(|sample| sample.now);
        both.iter().for_each(|sample| self.rule.learn(sample));
        self.now = both[1].now;
    }

    fn pacing(&self) -> Pacing {
        self.rule.pacing()
    }
}

#[test]
fn it_starts_with_one_batch_unless_calls_cannot_merge() {
    let mut bench = Bench::new();
    assert!(bench.pacing().is_at_floor);
    assert_eq!(bench.rule.limit_if_full(), 1.0);
    assert_eq!(bench.rule.limit_if_unmerged(), 256.0);
    bench.rule.expect_cheap_entries();
    assert_eq!(bench.rule.limit_if_unmerged(), 1.0);
}

#[test]
fn the_gap_grows_with_the_queue() {
    let mut bench = Bench::warm(20);
    assert_eq!(bench.pacing().gap, 2 * MS);
    bench.replies(100, 62, 1, Outcome::Success);
    // The unloaded latency is 1.1 × 20 = 22 ms, so the queueing delay is 62 − 22 = 40 ms. The gap
    // is 2 + 4 × 40 = 162 ms.
    assert!(bench.pacing().gap.abs_diff(162 * MS) < MS);
}

#[test]
fn the_limit_settles_at_throughput_times_target_plus_one() {
    let mut bench = Bench::warm(10);
    // Disable narrowing, which would find that one batch in flight gives the same throughput.
    bench.rule.tuning.narrows = false;
    // Simulate a serial server that takes 10 ms per batch and is never idle.
    let mut queue = std::collections::VecDeque::new();
    for _ in 0..2_000 {
        while queue.len() < bench.rule.limit() as usize {
            queue.push_back(bench.sample(MS, queue.len() as u32 + 1, Outcome::Success));
        }
        bench.now += 10 * MS;
        let (now, first) = (bench.now, queue.pop_front().unwrap());
        bench.rule.learn(&Sample { now, ..first });
    }
    // Throughput × target latency + 1 = 100 a second × (3 × 11 ms + 30 ms) + 1 = 7.3.
    assert!(
        (6.0..=9.0).contains(&bench.rule.limit()),
        "{:?}",
        bench.rule
    );
    assert_eq!(bench.rule.limit_if_unmerged(), bench.rule.limit());
}

#[test]
fn a_pause_leaves_the_limit() {
    let mut bench = Bench::new();
    bench.replies(100, 30, 8, Outcome::Success);
    let before = bench.rule.limit();
    for _ in 0..8 {
        bench
            .rule
            .learn(&bench.sample(900 * MS, 8, Outcome::Success));
    }
    assert_eq!(bench.rule.limit(), before);
}

#[test]
fn congestion_ends_after_a_calm_time() {
    let mut bench = Bench::warm(20);
    bench.replies(1, 3_000, 1, Outcome::TimedOut);
    assert!(bench.rule.limit_if_unmerged() < 10.0 && !bench.rule.is_rising());
    bench.replies(600, 20, 1, Outcome::Success);
    assert_eq!(bench.rule.limit_if_unmerged(), 256.0);
}

#[test]
fn a_scout_shows_whether_entries_are_costly() {
    // The cases: a parallel server with costly entries, a parallel server with cheap entries, and a
    // serial server, where the scout queues behind the batch.
    for (batch, scout, full) in [
        (400, 40, 1..=1),
        (41, 40, 30..=60),
        (400, 440, u32::MAX..=u32::MAX),
    ] {
        let mut bench = Bench::warm(40);
        bench.pair(10, batch, scout);
        assert!(full.contains(&bench.pacing().full), "{:?}", bench.pacing());
    }
}

#[test]
fn a_scout_that_times_out_is_repeated() {
    // A timeout after 30 ms is quicker than a usual reply, so the rule ignores its latency.
    for millis in [30, 400] {
        let mut bench = Bench::warm(40);
        bench.rule.leaves(bench.now, 10, 0);
        bench.now += Duration::from_micros(1);
        let scout = bench.sample(millis * MS, 2, Outcome::TimedOut);
        bench.rule.leaves(scout.sent, 1, 0);
        bench.rule.was_scout();
        assert!(bench.rule.entry_cost.scout_from(false) > Some(10));
        bench.rule.learn(&scout);
        assert_eq!(bench.rule.entry_cost.scout_from(false), Some(2));
        assert!(!bench.rule.entry_cost.awaits_scout());
    }
}

/// Returns a bench whose rule expects cheap entries and `profile`, and has seen ten single calls of
/// 200 ms.
fn declared_cheap(profile: Option<Profile>) -> Bench {
    let mut bench = Bench::new();
    bench.rule.expect_cheap_entries();
    bench.rule.expect_profile(profile);
    bench.replies(10, 200, 1, Outcome::Success);
    bench
}

#[test]
fn only_a_reply_that_differs_from_a_profile_allows_scouts() {
    let profile = |millis: u32| Some(Profile::new(6, millis * MS, 0.001, 0.0));
    for (profile, scouts) in [(None, false), (profile(200), false), (profile(100), true)] {
        let scout_from = declared_cheap(profile).pacing().scout_from;
        assert_eq!(scout_from.is_some(), scouts, "{profile:?}");
    }
}

#[test]
fn scouts_overrule_a_profile_and_restore_it() {
    let mut bench = declared_cheap(Some(Profile::new(6, 100 * MS, 0.001, 0.0)));
    // The scout is as slow as the batch, which indicates a queue rather than costly entries.
    bench.pair(10, 1_100, 1_100);
    assert_eq!(bench.pacing().full, u32::MAX);
    bench.pair(30, 2_900, 200);
    assert!(bench.pacing().full < 30, "{:?}", bench.pacing());
    bench.pair(10, 200, 200);
    assert_eq!(bench.pacing().full, u32::MAX);
}

#[test]
fn calls_of_many_entries_merge_before_the_first_scout() {
    let mut bench = Bench::warm(100);
    bench.rule.leaves(bench.now, 50, 0);
    assert!(bench.rule.most_entries(None).0 >= 150);
}

#[test]
fn calls_merge_under_a_bound_that_hides_their_queue() {
    let mut bench = Bench::warm(40);
    bench.rule.bounds = Bounds::new(1, 2);
    bench.pair(10, 130, 40);
    assert_eq!(bench.pacing().full, 1);
    for _ in 0..50 {
        bench.rule.learn(&Sample {
            held_back: HeldBack::Batch,
            ..bench.sample(40 * MS, 2, Outcome::Success)
        });
    }
    assert!(bench.pacing().full >= 8, "{:?}", bench.pacing());
}

#[test]
fn one_overtaking_reply_is_no_proof_for_good() {
    let mut bench = Bench::warm(400);
    bench.replies(1, 500, 1, Outcome::Success);
    assert!(bench.pacing().is_at_floor, "it may be a crowd");
    bench.pair(2, 420, 400);
    assert!(!bench.pacing().is_at_floor);
    bench.replies(64, 600, 1, Outcome::Success);
    assert!(bench.pacing().is_at_floor);
}

#[test]
fn one_reply_from_a_cache_is_not_the_least_latency() {
    let mut bench = Bench::warm(50);
    bench.replies(1, 2, 1, Outcome::Success);
    bench.replies(20, 50, 1, Outcome::Success);
    assert_eq!(bench.pacing().gap, 5 * MS);
}

#[test]
fn batches_grow_only_while_they_are_answered_in_time() {
    let mut bench = Bench::warm(100);
    bench.pair(3, 300, 400);
    let mut entries = 0;
    for _ in 0..20 {
        entries = bench.rule.most_entries(Some(1_000 * MS)).0;
        // Simulate a serial server that takes 50 ms per batch, plus 50 ms per entry.
        let sample = bench.sample((50 + 50 * entries) * MS, 1, Outcome::Success);
        let (since, until) = (bench.now, bench.now + 1_000 * MS);
        bench.now = sample.now;
        bench.rule.learn(&Sample {
            entries,
            patience: Some(Patience { since, until }),
            ..sample
        });
    }
    assert!((8..=13).contains(&entries), "{entries}");
}

#[test]
fn a_refusal_lowers_the_ceiling_unless_as_many_were_carried() {
    let mut bench = Bench::new();
    bench.replies(100, 30, 10, Outcome::Success);
    bench.replies(1, 1, 6, Outcome::Exhausted);
    assert_eq!(bench.rule.limit_if_unmerged(), 256.0);
    bench.replies(1, 1, 20, Outcome::Exhausted);
    assert_eq!(bench.rule.limit_if_unmerged(), 14.0);
}

#[test]
fn a_quota_that_refuses_lone_batches_too_sets_no_ceiling() {
    let mut bench = Bench::warm(30);
    for _ in 0..30 {
        bench.replies(1, 1, 1, Outcome::Exhausted);
        bench.replies(3, 30, 1, Outcome::Success);
    }
    assert_eq!(bench.rule.limit_if_unmerged(), 256.0);
}

#[test]
fn outages_and_hasty_callers_show_no_latency() {
    let mut bench = Bench::warm(50);
    bench.replies(20, 2_000, 1, Outcome::Unavailable);
    bench.replies(20, 5, 1, Outcome::TimedOut);
    assert_eq!(bench.pacing().gap, 5 * MS);
    assert_eq!(bench.rule.limit_if_unmerged(), 256.0);
}

#[test]
fn a_failed_batch_halves_the_bound_until_the_first_success() {
    let mut bench = Bench::new();
    for (entries, most) in [(20, 10), (10, 5)] {
        let sample = bench.sample(4_000 * MS, 1, Outcome::TimedOut);
        bench.rule.learn(&Sample { entries, ..sample });
        bench.now = sample.now;
        assert_eq!(bench.rule.most_entries(None).0, most);
    }
}

#[test]
fn a_failed_scout_is_repeated() {
    for outcome in [Outcome::TimedOut, Outcome::Failed] {
        let mut bench = Bench::warm(20);
        let batch = Sample {
            entries: 10,
            ..bench.sample(200 * MS, 1, Outcome::Success)
        };
        bench.now += MS;
        let scout = bench.sample(300 * MS, 2, outcome);
        bench.rule.leaves(batch.sent, batch.entries, 0);
        bench.rule.leaves(scout.sent, 1, 0);
        bench.rule.was_scout();
        bench.rule.learn(&batch);
        bench.rule.learn(&scout);
        assert!(!bench.rule.entry_cost.is_known(), "{outcome:?}");
        assert_eq!(bench.rule.entry_cost.scout_from(false), Some(2));
    }
}
