//! When the rule holds back, and what it concludes from what it then sees.

use super::{super::drain::SAMPLES, *};

/// Two seconds in which batches take 60 ms, except in drains, in which they take `alone`.
fn slow(little: &mut Little, now: Instant, alone: Duration) {
    for n in 1..400 {
        let now = now + n * 5 * MS;
        little.leaves(now, 100, 1_000);
        let drains = matches!(little.stage, Stage::Drain { .. });
        let rtt = if drains { alone } else { 60 * MS };
        little.learn(&pressed(now - rtt, rtt, 12));
    }
}

#[test]
fn guard_gives_up_a_queue_that_is_its_own() {
    let (mut little, _) = settled();
    little.centre = 100.0;
    let (little, _) = saturate_rule(&Plant::distant(), little, 3);
    assert!(little.centre < 14.0, "{}", little.centre);
}

#[test]
fn guard_keeps_the_limit_where_drains_see_that_there_is_no_queue() {
    let (mut little, now) = settled();
    let before = little.centre;
    slow(&mut little, now, 60 * MS);
    assert!(little.centre >= before, "{} of {before}", little.centre);
    let tau = little.unloaded.latency(100.0).expect("it has learnt");
    assert!((0.05..0.07).contains(&tau), "{tau}");
}

#[test]
fn drain_sends_less_to_see_the_unloaded_latency_and_refuses_nothing() {
    let (mut little, now) = settled();
    little.drain(now, None, Purpose::Slot);
    let drained = little.limit();
    assert!((1.0..little.bdp).contains(&drained), "{drained}");
    let sent = (0..100).take_while(|n| {
        little.leaves(now + *n * MS, 100, 1_000);
        matches!(little.stage, Stage::Drain { .. })
    });
    assert!(sent.count() as u32 + 1 >= SAMPLES);
    assert!(
        little.limit() > drained,
        "it goes on with the last one sent"
    );
}

#[test]
fn a_drain_of_which_a_batch_fails_is_broken_off_and_holds_nothing() {
    let (mut little, now) = settled();
    little.drains.plan_look(now, 0.0, 0.0);
    assert!(little.drains.is_planned());
    little.drain(now, None, Purpose::Look);
    for n in 1..=2 * SAMPLES {
        little.leaves(now + n * MS, 100, 1_000);
    }
    little.learn(&Sample {
        outcome: Outcome::Failed,
        ..pressed(now + MS, 5 * MS, 1)
    });
    assert!(!little.drains.is_planned() && little.stage == Stage::Steady);
}

#[test]
fn a_drain_that_is_to_explain_a_jump_is_made_again_if_a_batch_of_it_fails() {
    let (mut little, now) = settled();
    little.drains.plan_now(now);
    little.drain(now, None, Purpose::Jump);
    for n in 1..=2 * SAMPLES {
        little.leaves(now + n * MS, 100, 1_000);
    }
    little.learn(&Sample {
        outcome: Outcome::Failed,
        ..pressed(now + MS, 5 * MS, 1)
    });
    assert!(little.drains.explains_jump() && little.stage == Stage::Steady);
}

#[test]
fn in_front_of_a_group_commit_nothing_follows_a_look_before_it_is_answered_or_lost() {
    for is_lost in [false, true] {
        let (mut little, now) = settled();
        (0..100).for_each(|_| little.group_commit.learn(&pressed(now, MS, 9)));
        little.drain(now, None, Purpose::Look);
        for n in 1..=SAMPLES {
            little.leaves(now + n * MS, 100, 1_000);
        }
        assert_eq!(
            little.limit() as u32,
            1,
            "a group commit would take it along"
        );
        let later = now + Duration::from_secs(1);
        match is_lost {
            true => little.leaves(later, 100, 1_000),
            false => (1..=SAMPLES).for_each(|n| little.learn(&pressed(now + n * MS, 5 * MS, 1))),
        }
        assert!(little.limit() > 1.0, "{little:?}");
    }
}

#[test]
fn start_holds_back_too_in_the_moments_in_which_others_drain() {
    let (mut little, now) = settled();
    little.align(now - 993 * MS);
    little.start_from(8.0, 256.0);
    for n in 0..3 {
        little.leaves(now + n * MS, 100, 1_000);
        little.learn(&pressed(now + n * MS, 5 * MS, 8));
    }
    let drains = |little: &Little| matches!(little.stage, Stage::Drain { .. });
    assert!(drains(&little), "{:?}", little.stage);
    for n in 8..28 {
        assert!(!drains(&little) || little.limit() < 8.0);
        little.leaves(now + n * MS, 100, 1_000);
    }
    assert!(
        matches!(little.stage, Stage::Start(_)) && little.limit() >= 8.0,
        "{little:?}"
    );
}

#[test]
fn a_slot_that_seems_slow_changes_no_unloaded_latency_before_another_drain_confirms_it() {
    let (mut little, now) = settled();
    let now = now + 500 * MS;
    // No other slot comes in between.
    assert_eq!(little.drains.due(now, false, false), None);
    little.sharing = Sharing::Alone;
    let before = little.unloaded.latency(100.0);
    little.drain(now, None, Purpose::Slot);
    for n in 1..=5 * SAMPLES {
        little.leaves(now + n * MS, 100, 1_000);
    }
    for n in 1..=5 * SAMPLES {
        if !little.drains.explains_jump() {
            little.learn(&pressed(now + n * MS, 20 * MS, 1));
        }
    }
    assert!(little.drains.explains_jump(), "another drain is to come");
    assert_eq!(little.unloaded.latency(100.0), before);
}

#[test]
fn drains_that_leave_an_upstream_idle_are_rare() {
    let plant = Plant {
        service: 20 * MS,
        delay: 4 * MS,
        turnaround: 6 * MS,
        ..Plant::serial()
    };
    let answered = saturate(&plant, 120).batches_a_second * 0.02;
    assert!(answered > 0.985, "{answered}");
}
