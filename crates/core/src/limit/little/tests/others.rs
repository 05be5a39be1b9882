//! Several rules that share a simulated upstream in virtual time.

use super::*;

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
