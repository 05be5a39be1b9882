//! What errors and silences do to the limit, and what they leave alone.

use super::*;

#[test]
fn an_exhausted_upstream_is_sent_less() {
    let exhausted = Plant {
        outcome: |at| match at.as_secs() >= 10 {
            true => Outcome::Exhausted,
            false => Outcome::Success,
        },
        ..Plant::distant()
    };
    let before = saturate(&exhausted, 9).limiter.limit();
    let after = saturate(&exhausted, 12).limiter.limit();
    assert!(after * 2 < before, "{after} after {before}");
    assert!(after >= 1);
}

#[test]
fn an_absent_upstream_is_probed_one_batch_at_a_time_and_then_found_again() {
    let away = Plant {
        outcome: |at| match at.as_secs() {
            5..10 => Outcome::Unavailable,
            _ => Outcome::Success,
        },
        ..Plant::distant()
    };
    assert_eq!(saturate(&away, 8).limiter.limit(), 1);
    let run = saturate(&away, 30);
    assert!(
        run.batches_a_second > 0.97 / 0.0005,
        "{}",
        run.batches_a_second
    );
}

#[test]
fn whoever_is_back_is_sent_half_of_what_it_was_at_first() {
    let (mut little, now) = settled();
    let before = little.centre;
    let answer = |little: &mut Little, after: u32, outcome| {
        little.learn(&Sample {
            outcome,
            ..pressed(now + after * MS, MS, 1)
        });
    };
    (0..100).for_each(|after| answer(&mut little, after, Outcome::Unavailable));
    assert_eq!(little.limit(), 1.0);
    answer(&mut little, 100, Outcome::Success);
    let is = little.centre;
    assert!((is - before / 2.0).abs() < 1e-9, "{is} of {before}");
}

/// Draws `of_thousand` of a thousand batches, by when each was sent.
fn is_drawn(at: Duration, of_thousand: u64) -> bool {
    let mut drawn = u64::try_from(at.as_nanos()).expect("centuries are not tested");
    for _ in 0..2 {
        drawn = (drawn ^ drawn >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    (drawn >> 33) % 1_000 < of_thousand
}

/// The part of its best throughput that an upstream reaches while some batches end with
/// `outcome`: after the whole way, or at once.
fn answered_beside(outcome: fn(Duration) -> Outcome) -> Vec<f64> {
    let ways = [None, Some(Duration::from_micros(200))].into_iter();
    let ways = ways.flat_map(|refuses_in| [4, 30].map(|delay| (refuses_in, delay)));
    let parts = ways.map(|(refuses_in, delay)| {
        let plant = Plant {
            delay: Duration::from_millis(delay),
            outcome,
            refuses_in,
            ..Plant::distant()
        };
        saturate(&plant, 10).batches_a_second * 0.0005
    });
    parts.collect()
}

#[test]
fn batches_that_nobody_answers_do_not_hold_up_those_that_are_answered() {
    // One in twenty, as if one method, or one of many nodes behind an address, did not answer.
    let answered = answered_beside(|at| match is_drawn(at, 50) {
        true => Outcome::Unavailable,
        false => Outcome::Success,
    });
    assert!(answered.iter().all(|part| *part > 0.88), "{answered:?}");
}

#[test]
fn one_tenants_quota_is_no_congestion_and_leaves_the_others_what_they_had() {
    let answered = answered_beside(|at| match is_drawn(at, 50) {
        true => Outcome::Exhausted,
        false => Outcome::Success,
    });
    assert!(answered.iter().all(|part| *part > 0.9), "{answered:?}");
}

#[test]
fn a_quota_that_refuses_three_batches_in_ten_leaves_the_others_what_they_had() {
    let over_quota = Plant {
        outcome: |at| match is_drawn(at, 300) {
            true => Outcome::Exhausted,
            false => Outcome::Success,
        },
        refuses_in: Some(Duration::from_micros(200)),
        ..Plant::distant()
    };
    let answered = saturate(&over_quota, 20).batches_a_second * 0.0005;
    assert!(answered > 0.8, "{answered}");
}

#[test]
fn a_tenant_that_gives_its_calls_too_little_time_leaves_the_others_what_they_had() {
    let hasty = Plant {
        outcome: |at| match is_drawn(at, 200) {
            true => Outcome::TimedOut,
            false => Outcome::Success,
        },
        refuses_in: Some(MS),
        ..Plant::distant()
    };
    let answered = saturate(&hasty, 10).batches_a_second * 0.0005;
    assert!(answered > 0.9, "{answered}");
}

#[test]
fn a_stall_of_the_whole_upstream_leaves_the_limit() {
    // Between two slots, so that no probe interferes.
    let (mut little, mut now) =
        saturate_rule_for(&Plant::distant(), Little::new(1, 256), 10_300 * MS);
    let (centre, bdp) = (little.centre, little.bdp);
    little.round = None;
    let mut answers = |little: &mut Little, batches: u32, rtt: Duration| {
        for _ in 0..batches {
            now += MS / 2;
            little.learn(&pressed(now - rtt, rtt, 10));
        }
        now += Duration::from_millis(100);
    };
    // A tenth of a second of silence, and what was in flight is answered after it.
    answers(&mut little, 20, 5 * MS);
    answers(&mut little, 10, 105 * MS);
    assert!(little.bdp > 0.9 * bdp, "{} of {bdp}", little.bdp);
    assert!((little.centre - centre).abs() < f64::EPSILON);
}

#[test]
fn errors_cut_once_a_round_trip_however_many_and_a_single_one_does_not() {
    let outcomes = [Outcome::Exhausted, Outcome::TimedOut, Outcome::Failed];
    for (outcome, cut) in outcomes.into_iter().zip([CUT, CUT, 1.0]) {
        let (mut little, now) = settled();
        let before = little.centre;
        let mut flight = |sent: Instant, errors: u32| {
            for n in 1..=errors {
                little.learn(&Sample {
                    outcome,
                    ..pressed(sent, 5 * MS + n * MS / 10, 9)
                });
            }
            little.centre / before
        };
        let cuts = [(1, 1), (9, 20), (18, 20)].map(|(ms, errors)| flight(now + ms * MS, errors));
        for (left, expected) in cuts.into_iter().zip([1.0, cut, cut * cut]) {
            assert!((left - expected).abs() < 1e-9, "{outcome:?}: {cuts:?}");
        }
    }
}

#[test]
fn late_replies_never_enter_the_unloaded_latency() {
    let (mut little, now) = settled();
    // For some time, nothing has waited behind a batch.
    (0..20).for_each(|_| little.leaves(now, 100, 0));
    let mut alone = |outcome| {
        let before = little.unloaded.latency(100.0);
        little.learn(&Sample {
            backlog: 0,
            outcome,
            ..pressed(now + MS, 10 * MS, 1)
        });
        little.unloaded.latency(100.0) == before
    };
    assert!(alone(Outcome::TimedOut) && alone(Outcome::Exhausted) && alone(Outcome::Failed));
    assert!(!alone(Outcome::Success), "it was as clean as any");
}
