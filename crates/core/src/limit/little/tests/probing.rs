//! What RTT probes tell apart: a queue, a longer path and a shorter one.

use super::*;

fn far() -> Plant {
    Plant {
        delay: 28 * MS,
        ..Plant::distant()
    }
}

#[test]
fn a_queue_of_its_own_is_given_up() {
    let (mut little, _) = settled();
    little.centre = 100.0;
    let (little, _) = saturate_rule(&Plant::distant(), little, 3);
    assert!(little.centre < 14.0, "{}", little.centre);
}

#[test]
fn a_longer_path_is_filled_within_a_second() {
    // 28.5 ms at one batch each 0.5 ms: 57, where 9 were enough.
    let (little, _) = saturate_rule_for(&far(), settled().0, 900 * MS);
    assert!(little.centre > 45.0, "{little:?}");
}

#[test]
fn a_shorter_path_is_not_left_with_a_queue() {
    let (little, _) = saturate_rule(&far(), Little::new(1, 256), 10);
    let (little, _) = saturate_rule(&Plant::distant(), little, 8);
    assert!(little.centre < 16.0, "{little:?}");
}

#[test]
fn a_start_that_went_too_far_ends() {
    let (mut little, _) = settled();
    little.set_centre(200.0);
    let slow = Plant {
        service: 10 * MS,
        ..Plant::serial()
    };
    let (little, _) = saturate_rule(&slow, little, 20);
    assert!(little.centre < 10.0, "{little:?}");
}

#[test]
fn a_probe_holds_the_limit_down_until_its_batches_have_left_or_one_fails() {
    for fails in [false, true] {
        let (mut little, now) = settled();
        little.begin_probe(now);
        let low = little.limit();
        assert!((1.0..little.bdp).contains(&low), "{low}");
        little.leaves(now + 5 * MS, 100, 1_000);
        assert_eq!(little.limit(), low);
        match fails {
            true => little.learn(&Sample {
                outcome: Outcome::Failed,
                ..pressed(now + 5 * MS, 5 * MS, 1)
            }),
            false => (6..20).for_each(|ms| little.leaves(now + ms * MS, 100, 1_000)),
        }
        assert!(little.limit() > little.bdp, "{little:?}");
    }
}
