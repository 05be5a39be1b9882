//! Several rules that share a simulated upstream in virtual time.

use super::{
    super::drain::{Found, Verdict},
    *,
};

const SERVICE: Duration = Duration::from_micros(500);
const WAY: Duration = Duration::from_millis(4);

/// What each of `k` rules had in flight on average, in the last third of `seconds`. They
/// share an upstream that works at one batch at a time; `seed` draws how long things take.
fn share(k: usize, seconds: u64, mut seed: u64) -> Vec<f64> {
    let start = Instant::now();
    let mut rules: Vec<Little> = (0..k).map(|_| Little::new(1, 256)).collect();
    rules.iter_mut().for_each(|rule| rule.align(start));
    let (mut now, mut free_at) = (start, start);
    let mut random = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        f64::from(u32::try_from(seed >> 33).expect("31 bits")) / f64::from(1_u32 << 31)
    };
    let mut answers = BinaryHeap::new();
    let mut in_flight = vec![0_u32; k];
    let (mut held, mut counted) = (vec![0.0; k], 0.0);
    let end = start + Duration::from_secs(seconds);
    while now < end {
        for (at, rule) in rules.iter_mut().enumerate() {
            while f64::from(in_flight[at]) < rule.limit().floor() {
                let arrives = now + WAY.mul_f64(0.4 + 0.2 * random());
                free_at = free_at.max(arrives) + SERVICE.mul_f64(0.8 + 0.4 * random());
                rule.leaves(now, 100, 1_000);
                in_flight[at] += 1;
                answers.push(Reverse((free_at + WAY / 2, at, now, in_flight[at])));
            }
        }
        let Reverse((answered, at, sent, beside)) = answers.pop().expect("some are in flight");
        now = answered;
        in_flight[at] -= 1;
        rules[at].learn(&Sample {
            sent,
            now,
            entries: 100,
            in_flight: beside,
            held_back: HeldBack::Batch,
            backlog: 1_000,
            patience: None,
            outcome: Outcome::Success,
        });
        if (now - start) * 3 > Duration::from_secs(seconds) * 2 {
            (0..k).for_each(|at| held[at] += f64::from(in_flight[at]));
            counted += 1.0;
        }
    }
    held.iter().map(|held| held / counted).collect()
}

#[test]
fn those_who_share_an_upstream_give_way_to_each_other_and_get_the_same() {
    let shares = share(6, 40, 1);
    let all: f64 = shares.iter().sum();
    // Nine batches are on their way, and each has one or two of its own waiting.
    assert!((9.0..30.0).contains(&all), "{all}: {shares:?}");
    let squares: f64 = shares.iter().map(|share| share * share).sum();
    let jain = all * all / (6.0 * squares);
    assert!(jain > 0.9, "{jain}: {shares:?}");
}

#[test]
fn two_or_three_share_an_upstream_as_one_would_use_it() {
    for k in [2, 3] {
        let all = |seed: u64| share(k, 40, 7_919 * seed).iter().sum::<f64>();
        let mut runs: Vec<f64> = (1..=7).map(all).collect();
        runs.sort_by(f64::total_cmp);
        // Nine batches are on their way; by the elasticity of their own shares, each would ask
        // for ever more.
        assert!(
            (9.0..25.0).contains(&runs[3]) && runs[6] < 60.0,
            "{k}: {runs:?}"
        );
    }
}

/// What a drain has found that took as long as expected.
const fn found(verdict: Verdict) -> Found {
    Found {
        unloaded: 1.0,
        entries: 100.0,
        rtt: 0.005,
        verdict,
    }
}

#[test]
fn a_sidecar_that_meets_others_leaves_no_room_for_their_scatter() {
    let (mut little, now) = settled();
    for factor in [0.5, 2.0].repeat(20) {
        little.unloaded.learn(100.0, 0.0045 * factor);
    }
    let alone = little.target();
    little.end_drain(now, found(Verdict::Others));
    assert!(little.target() < 0.8 * alone, "{little:?}");
    little.end_drain(now, found(Verdict::Ours));
    assert!((little.target() - alone).abs() < 1e-9);
}

#[test]
fn whose_unloaded_latency_is_wrong_twice_in_a_row_no_longer_takes_itself_for_alone() {
    for (seconds, sharing) in [(2, Sharing::Unknown), (30, Sharing::Alone)] {
        let (mut little, now) = settled();
        little.end_drain(now, found(Verdict::Ours));
        little.was_wrong = None;
        little.end_drain(now, found(Verdict::Longer));
        assert_eq!(little.sharing, Sharing::Alone);
        little.end_drain(now + Duration::from_secs(seconds), found(Verdict::Shorter));
        assert_eq!(little.sharing, sharing);
    }
}

#[test]
fn what_start_took_from_others_is_given_back_where_no_elasticity_can_be_measured() {
    for (srtt, theta) in [(0.005, 2.0), (0.1, THETA.0)] {
        let (mut little, now) = settled();
        (little.theta, little.srtt) = (2.0, srtt);
        little.end_drain(now, found(Verdict::Others));
        assert_eq!(little.theta, theta);
    }
}

/// A rule that has had sixteen seconds among others, where a batch takes 8 ms for each that all have
/// in flight; and the time.
fn in_a_crowd() -> (Little, Instant) {
    let (start, mut little) = (Instant::now(), Little::new(1, 256));
    little.align(start);
    let mut now = start;
    while now < start + Duration::from_millis(16_500) {
        little.sharing = Sharing::WithOthers;
        let limit = little.limit().floor();
        let rtt = Duration::from_millis(8).mul_f64(limit);
        little.leaves(now, 100, 1_000);
        now += Duration::from_millis(8);
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        little.learn(&pressed(now - rtt, rtt, limit as u32));
    }
    assert_eq!(little.crowd.limit(), Some(1.0), "{little:?}");
    (little, now)
}

#[test]
fn an_upstream_without_resources_does_not_get_more_from_a_crowd_than_before() {
    let (mut little, _) = in_a_crowd();
    little.cut();
    assert_eq!((little.crowd.limit(), little.limit()), (None, 1.0));
}

#[test]
fn after_a_long_pause_the_crowd_is_not_taken_to_be_there_still() {
    let (mut little, now) = in_a_crowd();
    let later = now + Duration::from_secs(60);
    little.learn(&pressed(later, Duration::from_millis(8), 1));
    assert_eq!(little.crowd.limit(), None);
}
