//! What drains find out, and when they are made.

use super::*;
use crate::limit::rule::{Outcome, tests::sample};

/// What a drain finds whose batches take `ms`, for a τ of 10 ms and a usual slowdown of 4.
fn found(drains: &mut Drains, purpose: Purpose, ms: u64) -> Verdict {
    drains.begin(purpose, SAMPLES, 0.0);
    let mut found = None;
    for left in (0..SAMPLES).rev() {
        let sample = sample(Duration::from_millis(ms), 1, Outcome::Success);
        drains.leaves(sample.sent, left, sample.sent);
        assert!(drains.sent(&sample));
        found = drains.answered(&sample, Some(0.01), 0.1, 4.0);
    }
    found.expect("all of its batches were answered").verdict
}

#[test]
fn an_upstream_that_takes_longer_is_drained_again_before_that_is_believed() {
    let mut drains = Drains::new();
    assert_eq!(found(&mut drains, Purpose::Slot, 20), Verdict::Same);
    for _ in 1..SLOTS {
        assert_eq!(found(&mut drains, Purpose::Slot, 10), Verdict::Same);
    }
    let (first, next) = (Instant::now(), Duration::from_secs(1));
    drains.align(first);
    drains.due(first, true, false);
    drains.due(first + next, true, false);
    assert_eq!(
        found(&mut drains, Purpose::Slot, 15),
        Verdict::Unclear,
        "others drain only every two seconds"
    );
    drains.due(first + 2 * next, true, false);
    assert_eq!(found(&mut drains, Purpose::Slot, 15), Verdict::Slow);
    let now = first + 2 * next;
    drains.plan_now(now);
    assert!(drains.explains_jump());
    assert_eq!(drains.due(now, true, false), Some(Purpose::Jump));
    assert_eq!(found(&mut drains, Purpose::Jump, 11), Verdict::Same);
    assert!(!drains.explains_jump(), "it is answered");
    assert_eq!(found(&mut drains, Purpose::Jump, 15), Verdict::Longer);
}

#[test]
fn a_drain_of_our_own_tells_whose_queue_it_is() {
    let mut drains = Drains::new();
    assert_eq!(found(&mut drains, Purpose::Slot, 11), Verdict::Same);
    assert_eq!(found(&mut drains, Purpose::Look, 38), Verdict::Others);
    assert_eq!(found(&mut drains, Purpose::Look, 12), Verdict::Ours);
    assert_eq!(found(&mut drains, Purpose::Look, 18), Verdict::Unclear);
}

#[test]
fn sidecars_do_not_all_look_in_the_same_second() {
    let origin = Instant::now();
    let second = |jitter| {
        let mut drains = Drains::new();
        drains.align(origin);
        drains.plan_look(origin, jitter, 0.06);
        let (at, _) = drains.planned.expect("it looks");
        (at - origin).as_secs()
    };
    assert_eq!([0.1, 0.4, 0.9].map(second), [0, 1, 2]);
}

#[test]
fn a_look_of_our_own_keeps_away_from_the_moments_in_which_all_drain() {
    let origin = Instant::now();
    for ms in (0..1_000).step_by(13) {
        for jitter in [0.0, 0.5, 0.999] {
            let mut drains = Drains::new();
            drains.align(origin);
            drains.plan_look(origin + Duration::from_millis(ms), jitter, 0.0);
            let (at, _) = drains.planned.expect("it looks");
            let since = (at - origin).as_secs_f64().fract();
            assert!((0.199..0.801).contains(&since), "{ms} {jitter}: {since}");
        }
    }
}

#[test]
fn a_drain_that_is_faster_than_the_unloaded_latency_corrects_it() {
    let mut drains = Drains::new();
    assert_eq!(found(&mut drains, Purpose::Slot, 5), Verdict::Shorter);
    assert!(drains.had_queue, "there may be more of it");
    assert_eq!(found(&mut drains, Purpose::Slot, 9), Verdict::Same);
    assert!(!drains.had_queue);
}

#[test]
fn a_quick_answer_does_not_take_the_place_of_a_slow_one_that_was_sent_before() {
    let (mut drains, start) = (Drains::new(), Instant::now());
    let at = |n: u32| start + n * Duration::from_millis(1);
    drains.begin(Purpose::Slot, SAMPLES, 0.0);
    // One more leaves than count.
    (0..=SAMPLES).for_each(|n| drains.leaves(at(n), SAMPLES - n, at(n)));
    let counts = |n: &u32| {
        drains.sent(&Sample {
            sent: at(*n),
            ..sample(Duration::from_millis(1), 1, Outcome::Success)
        })
    };
    let counted: Vec<_> = (0..=SAMPLES).filter(counts).collect();
    assert_eq!(counted, [0, 1, 2, 3]);
}

#[test]
fn drains_of_a_slow_upstream_are_seldom() {
    let origin = Instant::now();
    let often = |length: Duration, is_proven: bool, is_free: bool| {
        let mut drains = Drains {
            fresh: 0,
            is_proven,
            length,
            ..Drains::new()
        };
        drains.align(origin);
        let looks = (0..65).map(|s| origin + Duration::from_secs(s));
        looks
            .filter(|now| drains.due(*now, true, is_free).is_some())
            .count()
    };
    assert_eq!(often(Duration::from_millis(10), true, false), 32);
    let slow = Duration::from_millis(800);
    assert_eq!(often(slow, true, false), 8);
    assert_eq!(often(slow, false, false), 32, "unless τ is unproven");
    assert_eq!(often(slow, true, true), 32, "or they cost nothing");
    // Calls stopped in the middle of the drain, which is no reason never to make one again.
    assert_eq!(often(Duration::from_secs(3_600), true, false), 1);
}
