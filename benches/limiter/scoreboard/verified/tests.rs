//! Tests the results of the survey of `ferry verify`, and how the default rule behaves with them.

use super::*;
use crate::{
    anchors,
    scoreboard::{Seen, seen_by_load},
};

fn parse(keys: &str) -> Scenario {
    serde_yaml::from_str(&format!("{{{keys}}}")).unwrap()
}

/// Returns the figures of the first load of `production`, under a policy that was verified at
/// `staging`.
fn seen(staging: &str, production: &str) -> Seen {
    seen_by_all(staging, production)[0]
}

fn seen_by_all(staging: &str, production: &str) -> Vec<Seen> {
    let production = Scenario {
        verified: scenario(&parse(staging), 1.0, 1).verified,
        ..parse(production)
    };
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    seen_by_load(&production, path, 1)
}

#[test]
fn the_survey_counts_workers_and_finds_a_group_commit() {
    for (upstream, fixed_ms, concurrency, group_commit) in [
        ("workers: 1", 20, 1..=1, false),
        ("workers: 1", 2_000, 1..=1, false),
        ("workers: 1, answers_when_idle: true", 20, 1..=1, false),
        (
            "workers: 1, sharing: {threads: 64, slice_ms: 5}",
            20,
            1..=1,
            false,
        ),
        ("workers: 2", 20, 2..=2, false),
        ("workers: 12", 50, 11..=13, false),
        ("", 3_000, 48..=256, false),
        ("workers: 1, group: true", 20, 64..=256, true),
    ] {
        let staging = parse(&format!(
            "upstream: {{{upstream}}}, loads: [{{fixed_ms: {fixed_ms}}}]"
        ));
        let measured = measure(&staging, 0, &mut Rng::with_seed(1)).unwrap();
        assert!(
            concurrency.contains(&measured.profile.unwrap().concurrency()),
            "{upstream}: {measured:?}"
        );
        assert_eq!(measured.group_commit, group_commit, "{upstream}");
    }
}

#[test]
fn early_refusals_give_no_profile() {
    let staging = parse("upstream: {holds: 2}, loads: [{fixed_ms: 20}]");
    assert_eq!(
        measure(&staging, 0, &mut Rng::with_seed(1))
            .unwrap()
            .profile,
        None
    );
}

#[test]
fn cold_starts_fail_few_calls() {
    let one_worker = "upstream: {workers: 1, finishes: true}";
    for (server, load, most) in [
        (
            "max_entries: 10",
            "rate: 80, fixed_ms: 1000, deadline_s: 1.8",
            0.0,
        ),
        (
            "ferries: 1",
            "rate: 10, entry_ms: 1500, deadline_s: 2.5",
            0.0,
        ),
        (one_worker, "rate: 50, fixed_ms: 400, deadline_s: 1", 0.0),
        (
            &format!("ferries: 6, {one_worker}"),
            "rate: 100, fixed_ms: 100, deadline_s: 1.2",
            0.04,
        ),
    ] {
        let both = format!("seconds: 40, {server}, loads: [{{{load}}}]");
        let seen = seen(&both, &both);
        assert!(seen.failed <= most, "{both}: {seen}");
    }
}

#[test]
#[ignore = "slow"]
fn a_small_staging_server_does_not_cap_production() {
    for calls in ["limited: true, fixed_ms", "fixed_ms", "entry_ms"] {
        let seen = seen(
            &format!("upstream: {{workers: 1}}, loads: [{{{calls}: 10}}]"),
            &format!("upstream: {{workers: 64}}, loads: [{{rate: 300, {calls}: 100}}]"),
        );
        assert!(seen.failed < 0.01 && seen.p50_ms < 200.0, "{calls}: {seen}");
    }
}

#[test]
fn production_may_carry_more_than_one_worker_could() {
    for (staged, load) in [
        (
            "fixed_ms: 60, entry_ms: 40",
            "rate: 60, fixed_ms: 60, entry_ms: 40, deadline_s: 1",
        ),
        (
            "fixed_ms: 60, entry_ms: 10",
            "rate: 200, fixed_ms: 60, entry_ms: 10, deadline_s: 1",
        ),
        (
            "limited: true, fixed_ms: 300",
            "limited: true, rate: 30, fixed_ms: 1000, deadline_s: 3",
        ),
    ] {
        let seen = seen(
            &format!("upstream: {{workers: 1}}, loads: [{{{staged}}}]"),
            &format!("seconds: 25, upstream: {{workers: 64}}, loads: [{{{load}}}]"),
        );
        assert!(seen.failed < 0.01, "{load}: {seen}");
    }
}

#[test]
#[ignore = "slow"]
fn a_fleet_does_not_multiply_the_concurrency() {
    for (workers, ferries, rate) in [(6, 12, 100), (20, 20, 400)] {
        let both = format!(
            "seconds: 25, ferries: {ferries}, upstream: {{workers: {workers}, finishes: true}}, \
             loads: [{{rate: {rate}, fixed_ms: 300, deadline_s: 2}}]"
        );
        let seen = seen(&both, &both);
        assert!(seen.failed < 0.01, "{both}: {seen}");
    }
}

/// Returns the keys of a staging scenario whose `workers` take `fixed_ms` per request, and whose
/// sample entries cost almost nothing.
fn small_samples(workers: u32, fixed_ms: u32) -> String {
    format!(
        "upstream: {{workers: {workers}}}, loads: [{{fixed_ms: {fixed_ms}, entry_ms: 0.05, jitter: 0.02}}]"
    )
}

#[test]
#[ignore = "slow"]
fn replies_overrule_a_profile_of_small_samples() {
    let texts = "fixed_ms: 100, entry_ms: 100, jitter: 0.05";
    for (staging, ferries, workers, rate, callers) in [
        (small_samples(6, 100), 1, 6, 20, "deadline_s: 2"),
        (
            small_samples(6, 100),
            1,
            6,
            20,
            "deadline_s: 10, untold: true",
        ),
        (small_samples(6, 100), 1, 6, 3, "deadline_s: 2"),
        (small_samples(6, 100), 20, 64, 200, "deadline_s: 2"),
        (small_samples(3, 100), 1, 3, 10, "deadline_s: 2"),
        (small_samples(1, 100), 1, 6, 20, "deadline_s: 2"),
        (small_samples(6, 5), 1, 6, 20, "deadline_s: 2"),
        (small_samples(6, 1_000), 1, 6, 20, "deadline_s: 2"),
    ] {
        let production = format!(
            "seconds: 25, ferries: {ferries}, upstream: {{workers: {workers}, finishes: true}}, loads: [\
             {{rate: {rate}, {texts}, {callers}}}, \
             {{burst: {}, from_s: 6, every_s: 100, {texts}, {callers}}}]",
            4 * workers
        );
        let [steady, burst] = seen_by_all(&staging, &production)[..] else {
            panic!("there are two loads");
        };
        assert!(
            steady.failed < 0.01 && steady.p50_ms < 400.0 && burst.failed < 0.05,
            "{staging}; {production}: {steady}; {burst}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn replies_overrule_a_profile_that_held_at_first() {
    for (staged, workers, rate) in [(6, 6, 20), (1, 6, 20), (16, 16, 53)] {
        let calls = format!("rate: {rate}, fixed_ms: 100, jitter: 0.05, deadline_s: 2");
        let seen = seen(
            &small_samples(staged, 100),
            &format!(
                "seconds: 35, upstream: {{workers: {workers}, finishes: true}}, loads: [\
                 {{{calls}, entry_ms: 100, from_s: 10}}, {{{calls}, entry_ms: 0.05, until_s: 10}}]"
            ),
        );
        assert!(seen.failed < 0.02, "{staged}, {workers}: {seen}");
    }
}

#[test]
#[ignore = "slow"]
fn a_right_profile_keeps_its_gain_in_a_fleet() {
    let one_core = "workers: 1, jitter: 0.2, sharing: {threads: 10, slice_ms: 5, switching: 0.3}";
    let unordered = "workers: 2, sharing: {threads: 2, slice_ms: 1000, is_unordered: true}";
    for (ferries, upstream, load, goodput) in [
        (
            5,
            one_core,
            "callers: 160, fixed_ms: 25, entry_ms: 1, deadline_s: 2",
            280.0,
        ),
        (
            5,
            one_core,
            "callers: 160, fixed_ms: 40, entry_ms: 0.8, deadline_s: 2",
            200.0,
        ),
        (
            6,
            unordered,
            "rate: 480, fixed_ms: 16, deadline_s: 1",
            460.0,
        ),
        (
            20,
            unordered,
            "rate: 600, fixed_ms: 10, deadline_s: 1",
            580.0,
        ),
        (
            20,
            "workers: 1",
            "rate: 400, fixed_ms: 25, deadline_s: 1.2",
            385.0,
        ),
    ] {
        let both = format!(
            "seconds: 30, ferries: {ferries}, upstream: {{{upstream}}}, loads: [{{{load}}}]"
        );
        let seen = seen(&both, &both);
        assert!(
            seen.failed < 0.01 && seen.goodput > goodput,
            "{both}: {seen}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn scatter_does_not_hide_costly_entries_for_long() {
    let production = Scenario {
        verified: scenario(&parse(&small_samples(6, 100)), 1.0, 1).verified,
        ..parse(
            "seconds: 40, upstream: {workers: 12, finishes: true, jitter: 0.5}, \
             loads: [{rate: 20, fixed_ms: 100, entry_ms: 100, deadline_s: 2}]",
        )
    };
    let limiter = || anchors::limiter("little");
    let mut failed = 0.0;
    for seed in 1..=40 {
        let path = Path::Sidecars {
            limiter: &limiter,
            max_wait: None,
        };
        let seen = Seen::of(&fleet::run(&production, path, seed).calls[0], 25.0, 40.0);
        failed += seen.failed / 40.0;
    }
    assert!(failed < 0.09, "{failed}");
}
