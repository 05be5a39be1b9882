//! One sidecar of a crowd, whose latency is a function of the limit that all of them have.

use super::*;
use crate::limit::{Outcome, rule::tests::sample};

/// The limit that the formula would give.
const FORMULA: f64 = 2.0;

/// The part of each second in which the limit was 1. A batch takes `ms(limit, seconds)`, and
/// `change` alters what the rest of the rule knows.
fn at_one(
    seconds: usize,
    mut ms: impl FnMut(f64, f64) -> f64,
    change: impl Fn(&mut Known),
) -> Vec<f64> {
    let (mut crowd, start, mut past) = (Crowd::default(), Instant::now(), Duration::ZERO);
    let mut parts = vec![0.0; seconds];
    while let Some(part) = parts.get_mut(usize::try_from(past.as_secs()).expect("a few")) {
        let limit = crowd.limit().unwrap_or(FORMULA);
        let rtt = Duration::from_secs_f64(ms(limit, past.as_secs_f64()) / 1e3);
        if limit == 1.0 {
            *part += rtt.as_secs_f64();
        }
        past += rtt.div_f64(limit);
        let answered = Sample {
            sent: start + past - rtt,
            now: start + past,
            ..sample(rtt, 1, Outcome::Success)
        };
        let mut known = Known {
            slot: (past.as_secs() % 64, past.as_secs_f64().fract()),
            srtt: rtt.as_secs_f64(),
            turnaround: 0.0,
            may_try: true,
            presses: true,
        };
        change(&mut known);
        crowd.learn(&answered, known);
    }
    parts
}

/// The seconds in which the limit was 1 for at least this `part`.
fn seconds_with(parts: &[f64], part: f64) -> Vec<usize> {
    (0..parts.len()).filter(|at| parts[*at] >= part).collect()
}

fn busy(limit: f64, _: f64) -> f64 {
    8.0 * limit
}

#[test]
fn where_latency_is_in_proportion_to_the_limit_it_stays_at_one_but_for_each_comparison() {
    let parts = at_one(16, busy, |_| {});
    assert_eq!(seconds_with(&parts, 0.9), [4, 5, 6, 8, 9, 10, 12, 13, 14]);
}

#[test]
fn latencies_that_scatter_seldom_end_it() {
    let mut random = fastrand::Rng::with_seed(1);
    let scattered = |limit: f64, _| 8.0 * limit + 6.0 * limit.sqrt() * (random.f64() - 0.5);
    let mean = at_one(400, scattered, |_| {}).iter().sum::<f64>() / 400.0;
    assert!(mean > 0.7, "{mean} of at most 0.825");
}

#[test]
fn a_loss_of_three_percent_is_found_within_a_fifth_of_a_second() {
    let parts = at_one(8, |limit, _| f64::max(8.0 * limit, 8.25), |_| {});
    assert!((0.01..0.2).contains(&parts[4]), "{parts:?}");
    assert_eq!(parts[5..], [0.0; 3]);
}

#[test]
fn trials_in_vain_become_rarer_but_do_not_end() {
    let parts = at_one(70, |_, _| 8.0, |_| {});
    assert_eq!(seconds_with(&parts, 0.001), [4, 8, 12, 16, 32, 48, 64]);
    assert!(parts.iter().all(|part| *part < 0.06), "{parts:?}");
}

#[test]
fn it_ends_at_once_if_somebody_else_sends_more_or_many_have_left() {
    for factor in [1.3, 0.5] {
        let changes = |limit, at| busy(limit, at) * if at < 21.5 { 1.0 } else { factor };
        let parts = at_one(23, changes, |_| {});
        assert!((0.5..0.56).contains(&parts[21]), "{factor}: {parts:?}");
        assert_eq!(parts[22], 0.0);
    }
}

#[test]
fn after_it_has_lasted_the_next_trial_comes_soon() {
    let changes = |limit, at| match at {
        ..20.0 => 8.0,
        ..49.5 => busy(limit, at),
        _ => 2.0 * busy(limit, at),
    };
    let parts = at_one(54, changes, |_| {});
    assert_eq!(seconds_with(&parts[48..], 0.9), [0, 4, 5]);
}

#[test]
fn the_time_from_an_answer_to_the_next_batch_counts() {
    let parts = at_one(8, busy, |known| known.turnaround = 0.001);
    assert_eq!(seconds_with(&parts, 0.9), [0; 0]);
}

#[test]
fn it_ends_when_callers_no_longer_press() {
    let parts = at_one(8, busy, |known| known.presses = known.slot.0 < 6);
    assert_eq!(seconds_with(&parts, 0.1), [4, 5]);
}

#[test]
fn it_ends_when_batches_have_become_too_slow_to_compare() {
    let slower = |known: &mut Known| {
        if known.slot >= (7, 0.2) {
            known.srtt = 5.0;
        }
    };
    assert_eq!(seconds_with(&at_one(16, busy, slower), 0.9), [4, 5, 6]);
}
