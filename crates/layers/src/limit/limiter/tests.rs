//! Tests how the limiter counts batches in flight, whichever rule moves the limit.

use std::time::Duration;

use super::*;

fn fixed(max: u32) -> Limiter {
    Limiter::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max,
    })
}

/// Returns a limiter with a constant limit of one. Late batches can be passed until `max` batches
/// are in flight.
pub(crate) fn one_of(max: u32) -> Limiter {
    let settings = LimitSettings {
        max,
        ..LimitSettings::default()
    };
    Limiter::with_rule(settings, Box::new(Fixed::new(1, 1)))
}

#[test]
fn no_more_batches_are_in_flight_than_the_limit_allows() {
    let mut limiter = fixed(2);
    assert!(limiter.admit(FIRST));
    assert!(limiter.admit(FIRST));
    assert!(!limiter.admit(FIRST));
    limiter.return_permit(FIRST);
    assert!(limiter.admit(FIRST));
    assert_eq!(limiter.in_flight(), 2);
}

#[test]
fn a_batch_that_hangs_holds_no_place_for_longer_than_batches_take() {
    let mut limiter = one_of(3);
    let mut now = Instant::now();
    let send = |limiter: &mut Limiter, now| limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
    assert!(limiter.admit(FIRST));
    let hangs = send(&mut limiter, now);
    assert!(!limiter.admit(FIRST) && !limiter.pass(FIRST, now));
    now = limiter.next_pass(FIRST).expect("it will be late");
    assert!(limiter.pass(FIRST, now), "one more may leave");
    // From now on, the late batch does not count against the limit.
    for _ in 0..20 {
        let sent = send(&mut limiter, now);
        assert!(!limiter.admit(FIRST), "the limit is still 1");
        now += Duration::from_millis(1);
        limiter.answered(now, sent, Outcome::Success);
        assert!(limiter.admit(FIRST));
    }
    let second = send(&mut limiter, now);
    now = limiter.next_pass(FIRST).expect("it will be late");
    assert!(
        now - second.at < Duration::from_millis(10),
        "others take 1 ms"
    );
    assert!(limiter.pass(FIRST, now));
    send(&mut limiter, now);
    assert_eq!(
        (limiter.in_flight(), limiter.next_pass(FIRST)),
        (3, None),
        "max"
    );
    limiter.answered(now, hangs, Outcome::TimedOut);
    limiter.lost(second);
    assert_eq!(
        (limiter.in_flight(), limiter.class(FIRST).counted()),
        (1, 1)
    );
}

#[test]
fn batches_that_hang_hold_no_places_where_the_limit_has_fallen_below_them() {
    #[derive(Debug)]
    struct Falls(u32);
    impl Rule for Falls {
        fn learn(&mut self, _: &Sample) {}
        fn leaves(&mut self, _: Instant, _: u32, _: u64) {
            self.0 += 1;
        }
        fn limit(&self) -> f64 {
            if self.0 < 3 { 3.0 } else { 1.0 }
        }
    }
    let mut limiter = Limiter::with_rule(LimitSettings::default(), Box::new(Falls(0)));
    let now = Instant::now();
    for _ in 0..3 {
        assert!(limiter.admit(FIRST));
        limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
    }
    assert_eq!((limiter.limit(), limiter.in_flight()), (1, 3));
    // Each attempt passes one late batch, and only the third frees a permit.
    let late = limiter.next_pass(FIRST).expect("they are in flight");
    let asks = (0..3).map(|_| limiter.pass(FIRST, late));
    assert_eq!(asks.collect::<Vec<_>>(), [false, false, true]);
}

#[test]
fn however_many_batches_hang_the_next_one_holds_up_others_no_longer() {
    #[derive(Debug)]
    struct One;
    impl Rule for One {
        fn learn(&mut self, _: &Sample) {}
        fn limit(&self) -> f64 {
            1.0
        }
    }
    // `others` is the number of quick batches for each one that hangs. Late successes must be rare,
    // or their latency would become the usual one.
    for (ends, others) in [
        (Outcome::TimedOut, 0),
        (Outcome::Failed, 0),
        (Outcome::Success, 30),
    ] {
        let mut limiter = Limiter::with_rule(LimitSettings::default(), Box::new(One));
        let mut now = Instant::now();
        let answer = |limiter: &mut Limiter, now: &mut Instant| {
            let sent = limiter.send(FIRST, *now, 1, HeldBack::Nothing, 0);
            *now += Duration::from_millis(1);
            limiter.answered(*now, sent, Outcome::Success);
        };
        assert!(limiter.admit(FIRST));
        answer(&mut limiter, &mut now);
        for _ in 0..50 {
            for _ in 0..others {
                assert!(limiter.admit(FIRST));
                answer(&mut limiter, &mut now);
            }
            assert!(limiter.admit(FIRST));
            let hangs = limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
            now = limiter.next_pass(FIRST).expect("it will be late");
            let held_up = now - hangs.at;
            assert!(held_up < Duration::from_millis(10), "{ends:?}: {held_up:?}");
            assert!(limiter.pass(FIRST, now));
            answer(&mut limiter, &mut now);
            now += Duration::from_secs(10);
            limiter.answered(now, hangs, ends);
        }
    }
}

#[test]
fn writes_that_queue_upstream_do_not_escape_the_limit_because_reads_overtake_them() {
    #[derive(Debug)]
    struct Four;
    impl Rule for Four {
        fn learn(&mut self, _: &Sample) {}
        fn limit(&self) -> f64 {
            4.0
        }
    }
    let mut limiter = Limiter::with_rule(LimitSettings::default(), Box::new(Four));
    let (read, write) = (Duration::from_millis(1), Duration::from_millis(20));
    let mut now = Instant::now();
    let (mut free_at, mut most) = (now, 0);
    let mut in_flight: Vec<(Instant, Sent)> = Vec::new();
    // The load is always backlogged. Every fifth batch is a write, and the upstream serves one
    // write at a time.
    for n in 0..5_000 {
        while !limiter.admit(FIRST) && !limiter.pass(FIRST, now) {
            let ends = in_flight.iter().map(|(at, _)| *at).min();
            let ends = ends.expect("the limit is reached");
            now = limiter
                .next_pass(FIRST)
                .map_or(ends, |late| late.min(ends))
                .max(now);
            for (_, sent) in in_flight.extract_if(.., |(at, _)| *at <= now) {
                limiter.answered(now, sent, Outcome::Success);
            }
        }
        let answered = match n % 5 {
            0 => {
                free_at = now.max(free_at) + write;
                free_at
            }
            _ => now + read,
        };
        in_flight.push((answered, limiter.send(FIRST, now, 1, HeldBack::Batch, 9)));
        if n >= 2_500 {
            most = most.max(limiter.in_flight());
        }
    }
    assert!(most < 12, "{most} in flight");
}

#[test]
fn how_long_a_late_batch_took_is_not_learned_although_it_succeeds() {
    /// A rule whose limit rises by one with each success.
    #[derive(Debug)]
    struct Successes(u32);
    impl Rule for Successes {
        fn learn(&mut self, sample: &Sample) {
            self.0 += u32::from(sample.outcome == Outcome::Success);
        }
        fn limit(&self) -> f64 {
            f64::from(self.0)
        }
    }
    let mut limiter = Limiter::with_rule(LimitSettings::default(), Box::new(Successes(1)));
    let start = Instant::now();
    assert!(limiter.admit(FIRST));
    let hangs = limiter.send(FIRST, start, 1, HeldBack::Nothing, 0);
    let now = limiter.next_pass(FIRST).expect("it will be late");
    assert!(limiter.pass(FIRST, now));
    let other = limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
    limiter.answered(now + Duration::from_secs(60), hangs, Outcome::Success);
    assert_eq!(limiter.limit(), 1, "others went past it");
    limiter.answered(now + Duration::from_secs(60), other, Outcome::Success);
    assert_eq!(limiter.limit(), 2);
}

#[test]
fn every_algorithm_begins_and_stays_within_its_bounds() {
    for &algorithm in Algorithm::ALL {
        for (min, max) in [(1, 4), (30, 40)] {
            let settings = LimitSettings {
                algorithm,
                min,
                max,
            };
            let mut limiter = Limiter::new(settings);
            let mut now = Instant::now();
            for outcome in [Outcome::Success, Outcome::TimedOut].repeat(50) {
                let limit = limiter.limit();
                assert!((min..=max).contains(&limit), "{algorithm:?}: {limit}");
                assert!(limiter.admit(FIRST), "nothing is in flight");
                let sent = limiter.send(FIRST, now, 100, HeldBack::Batch, 1_000);
                now += Duration::from_millis(10);
                limiter.answered(now, sent, outcome);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn answers_in_no_time_at_all_leave_every_rule_able_to_learn() {
    for &algorithm in Algorithm::ALL {
        let settings = LimitSettings {
            algorithm,
            ..LimitSettings::default()
        };
        let mut limiter = Limiter::new(settings);
        let mut now = Instant::now();
        // The first rounds take no time, as with a coarse clock. Later ones take 30 ms.
        for n in 0..4_000 {
            let sent: Vec<Sent> = std::iter::from_fn(|| {
                let admitted = limiter.admit(FIRST);
                admitted.then(|| limiter.send(FIRST, now, 100, HeldBack::Batch, 10_000))
            })
            .collect();
            let rtt = Duration::from_millis(if n < 10 { 0 } else { 30 });
            now += rtt;
            for sent in sent {
                limiter.answered(now, sent, Outcome::Success);
                now += Duration::from_nanos(1);
            }
        }
        let limit = limiter.limit();
        assert!(limit > 10, "{algorithm:?}: {limit}");
    }
}

#[test]
fn refusals_that_come_at_once_make_no_batch_at_work_late() {
    let mut limiter = one_of(256);
    let mut now = Instant::now();
    let refusals = [Outcome::Exhausted, Outcome::Unavailable].repeat(50);
    for outcome in std::iter::once(Outcome::Success).chain(refusals) {
        assert!(limiter.admit(FIRST), "nothing is in flight");
        let sent = limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
        now += match outcome {
            Outcome::Success => Duration::from_millis(10),
            _ => Duration::from_micros(100),
        };
        limiter.answered(now, sent, outcome);
    }
    assert!(limiter.admit(FIRST));
    limiter.send(FIRST, now, 1, HeldBack::Nothing, 0);
    let late = limiter.next_pass(FIRST).expect("it is in flight") - now;
    assert!(late > Duration::from_millis(40), "{late:?}");
}

#[test]
fn bounds_that_contradict_each_other_leave_the_lower_one() {
    for &algorithm in Algorithm::ALL {
        let mut limiter = Limiter::new(LimitSettings {
            algorithm,
            min: 9,
            max: 3,
        });
        assert_eq!(limiter.limit(), 9);
        assert!(limiter.admit(FIRST));
    }
}

#[test]
fn what_is_in_flight_counts_against_a_limit_that_was_lowered() {
    let mut limiter = fixed(3);
    assert!((0..3).all(|_| limiter.admit(FIRST)));
    limiter.retune(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 2,
    });
    limiter.return_permit(FIRST);
    assert!(!limiter.admit(FIRST));
    limiter.return_permit(FIRST);
    assert!(limiter.admit(FIRST));
}

#[test]
fn a_limit_of_zero_still_lets_one_batch_through() {
    assert!(fixed(0).admit(FIRST));
}

#[test]
fn requests_without_entries_leave_the_rule_its_wits() {
    let mut limiter = Limiter::new(LimitSettings::default());
    let mut now = Instant::now();
    for call in 0..2_000_u32 {
        let entries = if call % 50 == 0 { 0 } else { 1 + call % 100 };
        assert!(limiter.admit(FIRST));
        let sent = limiter.send(FIRST, now, entries, HeldBack::Batch, 1_000);
        now += Duration::from_micros(100) * entries.max(1);
        limiter.answered(now, sent, Outcome::Success);
    }
    assert!(limiter.rule().slowdown().is_finite());
    assert!(limiter.rule().bdp().is_finite());
}

#[test]
fn calls_that_cannot_merge_pass_a_limit_that_is_not_reported_at_its_bound() {
    let mut limiter = Limiter::new(LimitSettings::default());
    limiter.class_mut(FIRST).want.is_unmerged = true;
    let admitted = (0..1_000).filter(|_| limiter.admit(FIRST)).count();
    assert_eq!((admitted, limiter.limit()), (256, 1));
}
