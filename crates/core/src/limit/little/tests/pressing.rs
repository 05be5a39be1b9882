//! Callers who do not always press: there are few of them, or they do not call so often.

use std::collections::VecDeque;

use super::*;

/// A closed loop of callers who fill `batches` batches, in front of a server that works on one
/// batch at a time: half of them take 0.4 ms, the others four times as long. What has been
/// answered calls again at once.
fn few(batches: u32, seconds: u64) -> Little {
    let (mut little, start) = (Little::new(1, 256), Instant::now());
    let (mut now, mut free_at, mut seed) = (start, start, 1_u64);
    let mut answers = VecDeque::new();
    while now < start + Duration::from_secs(seconds) {
        while answers.len() < batches as usize && (answers.len() as f64) < little.limit().floor() {
            let in_flight = u32::try_from(answers.len() + 1).expect("few");
            let backlog = u64::from(100 * (batches - in_flight));
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let times = if seed >> 63 == 0 { 1 } else { 4 };
            free_at = free_at.max(now) + times * Duration::from_micros(400);
            little.leaves(now, 100, backlog);
            answers.push_back((free_at, now, in_flight, backlog));
        }
        let (at, sent, in_flight, backlog) = answers.pop_front().expect("one is in flight");
        now = at;
        little.learn(&Sample {
            backlog,
            ..pressed(sent, at - sent, in_flight)
        });
    }
    little
}

/// Has the rule learn from the answers that have come by `now`.
fn hear(little: &mut Little, answers: &mut VecDeque<Sample>, now: Instant) {
    while let Some(answer) = answers.pop_front_if(|answer| answer.now <= now) {
        little.learn(&answer);
    }
}

#[test]
fn few_callers_are_not_all_put_in_front_of_the_upstream() {
    for batches in [3, 6, 10, 20] {
        let limit = few(batches, 10).limit();
        assert!(limit < 3.5, "{batches}: {limit}");
    }
}

#[test]
fn a_path_that_becomes_longer_is_noticed_although_nobody_presses() {
    let (mut little, start) = (Little::new(1, 256), Instant::now());
    let mut answers = VecDeque::new();
    for ms in 0..8_000 {
        let now = start + ms * MS;
        hear(&mut little, &mut answers, now);
        // After five seconds, what took 4 ms takes 20 ms.
        let rtt = if ms < 5_000 { 4 * MS } else { 20 * MS };
        if (answers.len() as f64) < little.limit().floor() {
            let in_flight = u32::try_from(answers.len() + 1).expect("few");
            little.leaves(now, 100, 0);
            answers.push_back(Sample {
                backlog: 0,
                ..pressed(now, rtt, in_flight)
            });
        }
    }
    assert!(
        little.limit() >= 20.0,
        "one batch a millisecond: {little:?}"
    );
}

#[test]
fn what_fills_another_methods_window_takes_no_place_from_batches_in_flight() {
    let (mut little, start) = (Little::new(1, 256), Instant::now());
    let (mut answers, mut sent) = (VecDeque::new(), 0);
    for ms in 0..10_000 {
        let now = start + ms * MS;
        hear(&mut little, &mut answers, now);
        if (answers.len() as f64) < little.limit().floor() {
            let in_flight = u32::try_from(answers.len() + 1).expect("few");
            // Behind every third batch stand entries that are not due yet.
            let backlog = if ms % 3 == 0 { 100 } else { 0 };
            little.leaves(now, 100, backlog);
            answers.push_back(Sample {
                backlog,
                ..pressed(now, 20 * MS, in_flight)
            });
            sent += 1;
        }
    }
    assert!(sent > 8_000, "{sent} of 10,000: {little:?}");
}

#[test]
fn an_upstream_that_stands_still_now_and_then_is_kept_busy_although_nobody_can_wait() {
    let (mut little, start) = (Little::new(1, 256), Instant::now());
    let (mut answers, mut free_at, mut sent) = (VecDeque::new(), start, 0);
    for ms in 0..30_000 {
        let now = start + ms * MS;
        hear(&mut little, &mut answers, now);
        while (answers.len() as f64) < little.limit().floor() {
            // It takes 2 ms for each, in the first half of each 100 ms, at the end of a path of
            // 30 ms.
            let begins = free_at.max(now + 15 * MS);
            let phase = begins.duration_since(start).as_millis() % 100;
            let stands_for = if phase < 50 { 0 } else { 100 - phase };
            free_at = begins + (u32::try_from(stands_for).expect("few") + 2) * MS;
            let in_flight = u32::try_from(answers.len() + 1).expect("few");
            little.leaves(now, 100, 0);
            answers.push_back(Sample {
                backlog: 0,
                held_back: HeldBack::Batch,
                ..pressed(now, free_at + 15 * MS - now, in_flight)
            });
            sent += 1;
        }
    }
    assert!(sent > 4_000, "{sent} of 7,500: {little:?}");
}
