//! A network path that becomes longer, is long, or seems to be.

use super::{
    super::drain::{self, Found},
    *,
};

/// The rule, `ms` after its network path has become seven times as long.
fn after_a_step(ms: u32) -> Little {
    let (little, _) = settled();
    let far = Plant {
        delay: Duration::from_millis(28),
        ..Plant::distant()
    };
    saturate_rule_for(&far, little, ms * MS).0
}

#[test]
fn who_is_alone_knows_within_a_second_that_its_way_has_become_longer() {
    // 28.5 ms at one batch each 0.5 ms: 57, where 9 were enough.
    let little = after_a_step(900);
    assert!(little.centre > 45.0, "{little:?}");
}

#[test]
fn a_start_that_went_too_far_ends_although_drains_come_faster_than_its_rounds() {
    let (mut little, _) = settled();
    little.start_from(100.0, 256.0);
    // A hundred batches take a second, and a round sees each place in flight twice.
    let slow = Plant {
        service: 10 * MS,
        ..Plant::serial()
    };
    let (little, _) = saturate_rule(&slow, little, 20);
    assert!(!matches!(little.stage, Stage::Start(_)), "{little:?}");
    assert!(little.centre < 10.0, "{}", little.centre);
}

#[test]
fn where_others_are_a_drain_lasts_until_theirs_are_over_too() {
    let (mut little, now) = settled();
    little.align(now);
    let lasts = |little: &mut Little| {
        little.drain(now, None, Purpose::Slot);
        let sent = (0..1_000).take_while(|n| {
            little.leaves(now + *n * MS, 100, 1_000);
            matches!(little.stage, Stage::Drain { .. })
        });
        sent.count() as u32
    };
    assert_eq!(little.sharing, Sharing::Alone);
    let alone = lasts(&mut little);
    assert!((3..10).contains(&alone), "one a millisecond: {alone}");
    little.sharing = Sharing::WithOthers;
    // The queue of all sidecars together takes one latency, some 6 ms, to run empty.
    let all = lasts(&mut little);
    assert!((12..20).contains(&all), "{all}");
}

/// A rule in its steady stage that has the upstream to itself, with a τ of 10 ms and a BDP of 10,
/// after a round at this slowdown with 12 batches in flight.
fn after_a_round_at(slowdown: f64) -> Little {
    let mut rule = Little::new(1, 256);
    (0..50).for_each(|_| rule.unloaded.learn(100.0, 0.010));
    (rule.stage, rule.sharing, rule.bound) = (Stage::Steady, Sharing::Alone, true);
    (rule.bdp, rule.centre) = (10.0, 12.0);
    (rule.slowdown, rule.work_rate) = (slowdown, Some(12.0 / slowdown));
    rule
}

/// A drain whose batches took twice τ.
const TWICE: Found = Found {
    unloaded: 2.0,
    entries: 100.0,
    rtt: 0.020,
    verdict: drain::Verdict::Longer,
};

#[test]
fn start_begins_again_over_a_longer_path_but_not_where_it_queues_all_the_same() {
    for (slowdown, starts) in [(2.1, true), (4.0, false)] {
        let mut rule = after_a_round_at(slowdown);
        rule.found_longer(TWICE);
        assert_eq!(matches!(rule.stage, Stage::Start(_)), starts, "{slowdown}");
        assert!(rule.unloaded.latency(100.0) > Some(0.019), "{slowdown}");
    }
}

#[test]
fn newcomers_whose_queue_lowers_the_throughput_are_not_taken_for_a_longer_path() {
    let mut rule = after_a_round_at(3.0);
    rule.has_fallen = true;
    rule.found_longer(TWICE);
    assert!(rule.unloaded.latency(100.0) < Some(0.011));
}

#[test]
fn a_limit_that_has_overshot_is_not_held_while_a_jump_is_explained() {
    let mut rule = after_a_round_at(4.0);
    rule.centre = 40.0;
    rule.end_steady_round(Instant::now(), &Meter::default(), true);
    assert!((11.0..13.0).contains(&rule.centre), "{}", rule.centre);
}

#[test]
fn the_drain_for_a_jump_goes_by_what_an_upstream_holds_that_has_collapsed() {
    // It holds 2 now, and not 10.
    let mut rule = after_a_round_at(6.0);
    rule.drain(Instant::now(), None, Purpose::Jump);
    assert_eq!(rule.full_limit(), 1.0);
}

#[test]
fn among_others_the_limit_grows_quickly_from_the_second_round_in_which_nothing_queues() {
    let mut rule = after_a_round_at(1.0);
    rule.sharing = Sharing::WithOthers;
    rule.follow(1.0);
    assert!(rule.centre < 12.5, "{}", rule.centre);
    rule.follow(1.0);
    assert!(rule.centre > 15.0, "{}", rule.centre);
}
