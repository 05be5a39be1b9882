//! The default rule in front of small simulated upstreams, in virtual time: one test for each
//! promise.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

use super::{
    super::{Algorithm, HeldBack, LimitSettings, Limiter, Outcome, Rule, Sample, Sent},
    *,
};

mod errors;
mod others;
mod pressing;
mod probing;

/// An upstream that takes one batch at a time for `service`, `delay` away.
struct Plant {
    service: Duration,
    delay: Duration,
    /// How many batches take longer at first.
    cold: usize,
    /// What it answers to a batch, by when that was sent …
    outcome: fn(Duration) -> Outcome,
    /// … and how soon, if it refuses a batch before it does any work.
    refuses_in: Option<Duration>,
}

/// How long a batch takes that waits for its connection or for a cold upstream.
const COLD: Duration = Duration::from_millis(200);

impl Plant {
    const fn serial() -> Self {
        Self {
            service: Duration::from_millis(3),
            delay: Duration::from_micros(300),
            cold: 0,
            outcome: |_| Outcome::Success,
            refuses_in: None,
        }
    }

    const fn distant() -> Self {
        Self {
            service: Duration::from_micros(500),
            delay: Duration::from_millis(4),
            cold: 0,
            outcome: |_| Outcome::Success,
            refuses_in: None,
        }
    }
}

/// The end of a run: the limiter, and what the successes of the last half amount to.
struct Run {
    limiter: Limiter,
    batches_a_second: f64,
    mean_limit: f64,
    mean_rtt: Duration,
}

/// Sends batches of 100 whenever a permit is free, for `seconds`.
fn saturate(plant: &Plant, seconds: u64) -> Run {
    saturate_limiter(plant, Limiter::new(LimitSettings::default()), seconds)
}

/// The same with a given limiter, which uses the default settings from the middle on.
fn saturate_limiter(plant: &Plant, mut limiter: Limiter, seconds: u64) -> Run {
    let start = Instant::now();
    let end = start + Duration::from_secs(seconds);
    let mut now = start;
    let mut free_at = start;
    let mut answers: BinaryHeap<Reverse<(Instant, usize)>> = BinaryHeap::new();
    let mut sent: Vec<(Sent, Instant, Outcome)> = Vec::new();
    let (mut finished, mut limits, mut rtts) = (0_u32, 0.0, Duration::ZERO);
    while now < end {
        if now.duration_since(start) * 2 > Duration::from_secs(seconds) {
            limiter.retune(LimitSettings::default());
        }
        while limiter.try_admit() {
            let outcome = (plant.outcome)(now.duration_since(start));
            let refused = plant.refuses_in.filter(|_| outcome != Outcome::Success);
            let answered = refused.map_or_else(
                || {
                    let begins = (now + plant.delay / 2).max(free_at);
                    let warm = sent.len() >= plant.cold;
                    free_at = begins + if warm { plant.service } else { COLD };
                    free_at + plant.delay / 2
                },
                |refused| now + refused,
            );
            answers.push(Reverse((answered, sent.len())));
            // Somebody always waits: the limit is binding.
            sent.push((limiter.sent(now, 100, HeldBack::Batch, 1_000), now, outcome));
        }
        let Reverse((at, index)) = answers.pop().expect("at least one is in flight");
        now = at;
        let (mark, sent_at, outcome) = sent[index];
        limiter.answered(now, mark, outcome);
        let late = now.duration_since(start) * 2 > Duration::from_secs(seconds);
        if late && outcome == Outcome::Success {
            finished += 1;
            limits += f64::from(limiter.limit());
            rtts += at.duration_since(sent_at);
        }
    }
    Run {
        limiter,
        batches_a_second: f64::from(finished) / (seconds as f64 / 2.0),
        mean_limit: limits / f64::from(finished),
        mean_rtt: rtts / finished,
    }
}

#[test]
fn a_serial_upstream_is_kept_busy_with_hardly_a_queue() {
    let run = saturate(&Plant::serial(), 20);
    let best = 1.0 / 0.003;
    assert!(
        run.batches_a_second > 0.97 * best,
        "{}",
        run.batches_a_second
    );
    assert!(run.mean_limit < 4.0, "{}", run.mean_limit);
    assert!(
        run.mean_rtt < Duration::from_millis(13),
        "{:?}",
        run.mean_rtt
    );
}

#[test]
fn a_distant_upstream_gets_what_its_way_holds() {
    let run = saturate(&Plant::distant(), 20);
    // BDP: (0.5 + 4) ms at one batch each 0.5 ms, nine batches.
    let best = 1.0 / 0.0005;
    assert!(
        run.batches_a_second > 0.97 * best,
        "{}",
        run.batches_a_second
    );
    assert!((8.0..=18.0).contains(&run.mean_limit), "{}", run.mean_limit);
}

#[test]
fn a_rule_that_nobody_presses_stays_where_it_is() {
    let mut little = Little::new(1, 256);
    let before = little.limit();
    let start = Instant::now();
    for n in 0..1_000 {
        let sent = start + Duration::from_millis(10 * n);
        little.learn(&Sample {
            sent,
            now: sent + Duration::from_millis(3),
            entries: 1,
            in_flight: 1,
            held_back: HeldBack::Nothing,
            backlog: 0,
            patience: None,
            outcome: Outcome::Success,
        });
    }
    assert!(
        (little.limit() - before).abs() < f64::EPSILON,
        "{}",
        little.limit()
    );
}

#[test]
fn the_limit_keeps_its_bounds() {
    for (min, max) in [(1, 1), (3, 5), (7, 7)] {
        let mut little = Little::new(min, max);
        let start = Instant::now();
        for n in 0..2_000_u64 {
            let sent = start + Duration::from_millis(n);
            little.learn(&Sample {
                sent,
                now: sent + Duration::from_millis(50),
                entries: 100,
                in_flight: max,
                held_back: HeldBack::Batch,
                backlog: 1_000,
                patience: None,
                outcome: if n % 3 == 0 {
                    Outcome::Exhausted
                } else {
                    Outcome::Success
                },
            });
            let limit = little.limit();
            assert!(
                (f64::from(min)..=f64::from(max)).contains(&limit),
                "{limit}"
            );
        }
    }
}

/// A batch of 100 behind which a thousand wait, sent when `in_flight` are.
fn pressed(sent: Instant, rtt: Duration, in_flight: u32) -> Sample {
    Sample {
        sent,
        now: sent + rtt,
        entries: 100,
        in_flight,
        held_back: HeldBack::Batch,
        backlog: 1_000,
        patience: None,
        outcome: Outcome::Success,
    }
}

const MS: Duration = Duration::from_millis(1);

/// A rule that has run for some seconds in front of the distant upstream, and the time at its end.
fn settled() -> (Little, Instant) {
    let run = saturate_rule(&Plant::distant(), Little::new(1, 256), 10);
    (run.0, run.1)
}

/// Like `saturate`, but with the rule itself and without figures.
fn saturate_rule(plant: &Plant, rule: Little, seconds: u64) -> (Little, Instant) {
    saturate_rule_for(plant, rule, Duration::from_secs(seconds))
}

fn saturate_rule_for(plant: &Plant, mut rule: Little, time: Duration) -> (Little, Instant) {
    let start = Instant::now();
    let end = start + time;
    let (mut now, mut free_at) = (start, start);
    let mut answers: BinaryHeap<Reverse<(Instant, Instant, u32)>> = BinaryHeap::new();
    while now < end {
        while (answers.len() as f64) < rule.limit().floor() {
            let begins = (now + plant.delay / 2).max(free_at);
            free_at = begins + plant.service;
            let in_flight = u32::try_from(answers.len() + 1).expect("hundreds at most");
            rule.leaves(now, 100, 1_000);
            answers.push(Reverse((free_at + plant.delay / 2, now, in_flight)));
        }
        let Reverse((at, sent, in_flight)) = answers.pop().expect("at least one is in flight");
        now = at;
        rule.learn(&pressed(sent, at - sent, in_flight));
    }
    (rule, now)
}

#[test]
fn the_limit_doubles_with_each_round_trip_and_says_that_it_rises_until_a_queue_shows() {
    let far = Plant {
        delay: 100 * MS,
        ..Plant::distant()
    };
    assert!(Little::new(1, 256).is_rising(), "no queue has shown");
    let (little, _) = saturate_rule_for(&far, Little::new(1, 256), 250 * MS);
    assert!(little.limit() >= 128.0 && little.is_rising(), "{little:?}");
    let (little, _) = saturate_rule_for(&Plant::serial(), Little::new(1, 256), 200 * MS);
    assert!(!little.is_rising(), "{little:?}");
}

#[test]
fn steady_follows_littles_law_and_keeps_one_batch_waiting() {
    let (little, _) = settled();
    // Nine batches fill the way, and there is a little room.
    assert!((10.0..13.0).contains(&little.centre), "{}", little.centre);
    let formula = little.theta * little.bdp + WAITING;
    assert!((little.centre / formula - 1.0).abs() < 0.2, "{little:?}");
}

#[test]
fn app_limited_keeps_what_was_found_under_load() {
    let (mut little, mut now) = settled();
    let (centre, theta) = (little.centre, little.theta);
    for _ in 0..500 {
        now += 3 * MS;
        little.leaves(now, 10, 0);
        little.learn(&Sample {
            entries: 10,
            backlog: 0,
            held_back: HeldBack::Nothing,
            ..pressed(now, 5 * MS, 1)
        });
    }
    assert!((little.centre - centre).abs() < f64::EPSILON);
    assert!((little.theta - theta).abs() < f64::EPSILON);
}

#[test]
fn app_limited_batches_do_not_queue_in_a_serial_upstream() {
    let mut little = Little::new(1, 256);
    let (mut now, service) = (Instant::now(), 3 * MS);
    let mut queued = 0;
    // Whatever is in flight is worked off one by one, and nobody presses.
    for batch in 0..2_000 {
        little.leaves(now, 10, 0);
        let in_flight = little.limit() as u32;
        now += service;
        queued += u32::from(batch >= 1_000 && in_flight > 1);
        little.learn(&Sample {
            entries: 10,
            backlog: 0,
            ..pressed(now, service * in_flight, in_flight)
        });
    }
    assert!(
        queued < 100,
        "a second batch is tried now and then: {queued}"
    );
}

#[test]
fn a_way_that_has_become_longer_is_no_queue() {
    let (little, _) = settled();
    let far = Plant {
        delay: Duration::from_millis(28),
        ..Plant::distant()
    };
    let (little, _) = saturate_rule(&far, little, 20);
    // 28.5 ms at one batch each 0.5 ms.
    assert!(little.centre > 45.0, "{}", little.centre);
}

#[test]
fn an_upper_bound_that_was_reached_is_left_when_less_is_enough() {
    let (little, _) = saturate_rule(&Plant::distant(), Little::new(1, 8), 10);
    assert_eq!(little.own_limit(), 8.0);
    let slower = Plant {
        service: Duration::from_micros(1_200),
        ..Plant::distant()
    };
    let (little, _) = saturate_rule(&slower, little, 20);
    // 5.2 ms at one batch each 1.2 ms: four, a little room, and one that waits.
    assert!(little.own_limit() < 7.0, "{little:?}");
}

#[test]
fn what_light_callers_would_take_past_the_bound_is_not_saved_up() {
    let mut little = Little::new(1, 4);
    let mut now = Instant::now();
    let mut answered = |little: &mut Little, batches: u32, rtt: fn(u32) -> Duration| {
        for _ in 0..batches {
            little.leaves(now, 10, 0);
            let in_flight = little.limit() as u32;
            little.learn(&Sample {
                entries: 10,
                backlog: 0,
                ..pressed(now, rtt(in_flight), in_flight)
            });
            now += 3 * MS;
        }
    };
    // The upstream works on all batches at the same time, and callers would send more …
    answered(&mut little, 50_000, |_| 3 * MS);
    assert_eq!(little.limit() as u32, 4);
    // … and then it works on one after the other.
    answered(&mut little, 1_000, |in_flight| 3 * MS * in_flight);
    assert_eq!(little.limit() as u32, 1);
}

#[test]
fn a_rule_that_a_reload_begins_learns_nothing_of_the_queue_of_the_one_before() {
    let fixed = Limiter::new(LimitSettings {
        algorithm: Algorithm::Fixed,
        min: 1,
        max: 100,
    });
    let run = saturate_limiter(&Plant::serial(), fixed, 10);
    assert!(run.limiter.limit() < 4, "{:?}", run.limiter);
}

#[test]
fn an_upstream_that_was_cold_or_slow_is_sent_no_more_for_it() {
    // How many batches take longer at first, and how long the run is.
    for (cold, seconds) in [(1, 5), (3, 5), (10, 10), (50, 30)] {
        let serial = Plant {
            cold,
            ..Plant::serial()
        };
        let distant = Plant {
            cold,
            ..Plant::distant()
        };
        let (serial, distant) = (saturate(&serial, seconds), saturate(&distant, seconds));
        assert!(serial.mean_limit < 4.0, "{cold}: {}", serial.mean_limit);
        assert!(distant.mean_limit < 18.0, "{cold}: {}", distant.mean_limit);
    }
}

#[test]
fn a_limit_at_its_bound_does_not_suspend_shedding() {
    assert!(!Little::new(1, 8).is_rising());
}

#[test]
fn a_trial_that_gets_only_errors_is_given_up() {
    let (mut little, now) = saturate_rule_for(&Plant::serial(), Little::new(1, 256), 60 * MS);
    assert_eq!((little.is_open(), little.limit()), (true, 1.0));
    let outcome = Outcome::Failed;
    (0..10).for_each(|_| {
        little.learn(&Sample {
            outcome,
            ..pressed(now, MS, 1)
        })
    });
    assert_eq!(little.limit(), 32.0);
}
