//! Tests the default rule in individual scenarios, mainly of cold starts, overload and deadlines.

mod lone;
mod pipelines;
mod recovery;
mod rows;
mod settings;
mod shortcuts;
mod slowdown;
mod upstreams;

use super::*;

/// Runs the scenario in `yaml` with the default rule, and returns the figures of each load.
fn seen(yaml: &str) -> Vec<Seen> {
    let path = Path::Sidecars {
        limiter: &|| anchors::limiter("little"),
        max_wait: None,
    };
    seen_by_load(&serde_yaml::from_str(yaml).unwrap(), path, 1)
}

#[test]
fn a_storm_that_direct_callers_sit_out_fails_no_call() {
    for untold in [false, true] {
        let seen = seen(&format!(
            "{{seconds: 10, upstream: {{workers: 1}}, \
             loads: [{{limited: true, rate: 54, fixed_ms: 25, deadline_s: 5, untold: {untold}}}]}}"
        ));
        assert_eq!(seen[0].failed, 0.0, "{untold}");
    }
}

#[test]
#[ignore = "slow"]
fn lasting_overload_wastes_little_work() {
    for calls in [
        "limited: true",
        "limited: true, tenants: 20",
        "tenants: 1000000",
    ] {
        for (rate, untold) in [(50, false), (50, true), (120, false), (120, true)] {
            let seen = seen(&format!(
                "{{seconds: 40, identities: true, upstream: {{workers: 1, finishes: true}}, \
                 loads: [{{{calls}, rate: {rate}, fixed_ms: 25, deadline_s: 2, untold: {untold}}}]}}"
            ));
            assert!(
                seen[0].goodput > 37.0,
                "{calls}, {rate}, {untold}: {seen:?}"
            );
        }
    }
}

#[test]
fn a_server_that_answers_nobody_gets_less() {
    for (is_declared, goodput) in [(false, 12.0), (true, 19.0)] {
        let seen = seen(&format!(
            "{{seconds: 28, cheap_entries: {is_declared}, \
             upstream: {{workers: 1, finishes: true, answers_when_idle: true}}, \
             loads: [{{limited: true, rate: 40, fixed_ms: 50, deadline_s: 5, untold: true}}]}}"
        ));
        assert!(seen[0].goodput > goodput, "{is_declared}: {seen:?}");
    }
}

#[test]
fn a_flood_loses_only_its_own_calls() {
    let seen = seen(
        "{identities: true, upstream: {workers: 1}, loads: [\
         {limited: true, rate: 200, fixed_ms: 25, untold: true}, \
         {limited: true, tenant: 1, callers: 10, fixed_ms: 25, untold: true}, \
         {limited: true, tenant: 2, rate: 3, fixed_ms: 25, untold: true}]}",
    );
    assert!(seen[0].failed > 0.5);
    assert_eq!((seen[1].failed, seen[2].failed), (0.0, 0.0));
}

#[test]
#[ignore = "slow"]
fn callers_who_leave_early_starve_nobody() {
    for leave_s in [0.1, 1.0, 1.5] {
        let seen = seen(&format!(
            "{{seconds: 30, upstream: {{workers: 1}}, loads: [\
             {{limited: true, callers: 50, fixed_ms: 25, deadline_s: 3, untold: true}}, \
             {{limited: true, rate: 30, fixed_ms: 25, deadline_s: {leave_s:?}, untold: true}}]}}"
        ));
        assert_eq!(seen[0].failed, 0.0, "{leave_s}");
    }
}

#[test]
fn a_silence_that_was_no_overload_is_forgotten() {
    let polls = "loads: [{limited: true, rate: 3, from_s: 8, fixed_ms: 20}, \
                 {limited: true, callers: 20, fixed_ms: 60000}]";
    let stall = "upstream: {pause: [8, 4, 1000]}, loads: [{limited: true, rate: 20, from_s: 12, fixed_ms: 1000}, \
                 {limited: true, rate: 20, until_s: 12, fixed_ms: 1000}]";
    let haste = "loads: [{limited: true, rate: 10, from_s: 3, fixed_ms: 2000, deadline_s: 5}, \
                 {limited: true, rate: 3, until_s: 3, fixed_ms: 2000, deadline_s: 1.2}]";
    for scenario in [polls, stall, haste] {
        let seen = seen(&format!("{{seconds: 25, {scenario}}}"));
        assert!(seen[0].failed < 0.01, "{scenario}: {seen:?}");
    }
}

#[test]
fn a_slow_service_fails_few_calls() {
    let parallel = "loads: [{rate: 10, fixed_ms: 1500, jitter: 0, deadline_s: 2.5}]";
    let serial =
        "upstream: {workers: 1}, loads: [{rate: 4, fixed_ms: 2300, deadline_s: 15, untold: true}]";
    for (scenario, most) in [(parallel, 0.04), (serial, 0.0)] {
        let failed = seen(&format!("{{{scenario}}}"))[0].failed;
        assert!(failed <= most, "{scenario}: {failed}");
    }
}

#[test]
fn a_deadline_concerns_only_its_own_call() {
    for deadline_s in [0.05, 0.25] {
        let seen = seen(&format!(
            "{{loads: [{{rate: 30, fixed_ms: 200, untold: true}}, \
             {{rate: 1, from_s: 1, fixed_ms: 200, deadline_s: {deadline_s}}}]}}"
        ));
        assert!(seen[0].failed == 0.0 && seen[0].p50_ms < 230.0, "{seen:?}");
    }
}

#[test]
#[ignore = "slow"]
fn pairs_find_a_group_commit_and_no_other_core() {
    let fleet = |upstream: &str, fixed_ms: u32| {
        seen(&format!(
            "{{seconds: 60, ferries: 20, cheap_entries: true, upstream: {{workers: 1, finishes: true, {upstream}}}, \
             loads: [{{rate: 200, fixed_ms: {fixed_ms}, jitter: 0.01, untold: true}}]}}"
        ))[0]
    };
    // Direct calls take one and a half syncs.
    assert!(fleet("group: true", 250).p50_ms < 1.2 * 375.0);
    for serial in ["group: false", "answers_when_idle: true"] {
        let seen = fleet(serial, 40);
        assert!(seen.failed < 0.005, "{serial}: {seen:?}");
    }
}

#[test]
fn cheap_entries_hold_before_a_pool_without_order() {
    let seen = seen(
        "{ferries: 6, cheap_entries: true, loads: [{rate: 480, fixed_ms: 16, deadline_s: 1}], \
         upstream: {workers: 2, sharing: {threads: 2, slice_ms: 1000, is_unordered: true}}}",
    );
    assert!(seen[0].failed < 0.01, "{seen:?}");
}

#[test]
fn one_worker_with_tight_deadlines_recovers_from_a_cold_start() {
    for (ferries, load, most) in [
        (6, "rate: 100, fixed_ms: 100, deadline_s: 1.2", 0.16),
        (1, "rate: 50, fixed_ms: 400, deadline_s: 1", 0.06),
    ] {
        let seen = seen(&format!(
            "{{seconds: 40, ferries: {ferries}, upstream: {{workers: 1, finishes: true}}, loads: [{{{load}}}]}}"
        ));
        assert!(seen[0].failed < most, "{load}: {seen:?}");
    }
}

#[test]
fn narrowing_spares_calls_that_are_near_their_deadline() {
    let seen = seen(
        "{seconds: 20, upstream: {workers: 4}, loads: [{callers: 40, fixed_ms: 5, entry_ms: 15, deadline_s: 0.3}]}",
    );
    assert!(seen[0].failed < 0.01, "{seen:?}");
}

#[test]
fn one_slow_worker_gets_no_batch_behind_its_scout() {
    let seen = seen(
        "{seconds: 14, upstream: {workers: 1, finishes: true}, \
         loads: [{rate: 50, fixed_ms: 400, deadline_s: 1}]}",
    );
    assert!(seen[0].failed < 0.04, "{seen:?}");
}

#[test]
fn a_call_with_an_even_chance_joins_a_batch_that_leaves_anyway() {
    let seen = seen(
        "{seconds: 30, loads: [{rate: 100, from_s: 3, fixed_ms: 650, deadline_s: 1}, \
         {rate: 100, until_s: 3, fixed_ms: 20, deadline_s: 1}]}",
    );
    assert!(seen[0].goodput > 30.0, "{seen:?}");
}

#[test]
fn a_backlog_before_a_slow_parallel_server_does_not_keep_the_limit_from_rising() {
    for max_entries in [10, 500] {
        let seen = seen(&format!(
            "{{seconds: 20, max_entries: {max_entries}, \
             loads: [{{rate: 80, fixed_ms: 1000, deadline_s: 1.8, untold: true}}]}}"
        ));
        assert!(seen[0].failed < 0.3, "{max_entries}: {seen:?}");
    }
}

#[test]
fn scatter_far_from_the_deadline_holds_no_cheap_entries_back() {
    let seen = seen(
        "{cheap_entries: true, loads: [{callers: 20, fixed_ms: 20, jitter: 0.6, deadline_s: 1}]}",
    );
    assert!(seen[0].p50_ms < 21.0, "{seen:?}");
}

#[test]
fn full_batches_reach_a_slow_parallel_server_in_time_from_a_cold_start() {
    let seen = seen(
        "{seconds: 20, max_entries: 10, loads: [{rate: 80, fixed_ms: 1000, deadline_s: 1.8}]}",
    );
    assert!(seen[0].failed < 0.03, "{seen:?}");
}

#[test]
fn a_burst_of_full_batches_causes_no_lasting_outage() {
    let seen = seen(
        "{seconds: 20, max_entries: 10, upstream: {workers: 1, finishes: true}, loads: [\
         {rate: 8, from_s: 6, fixed_ms: 500, deadline_s: 2}, \
         {burst: 300, every_s: 100, fixed_ms: 500, deadline_s: 2}]}",
    );
    assert!(seen[0].failed < 0.05, "{seen:?}");
}
