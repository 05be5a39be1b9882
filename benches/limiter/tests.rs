//! What the default rule must achieve on the shipped scenarios.

use std::cell::Cell;

use ferry_layers::limit::Limiter;

use super::*;

/// Runs one load of a scenario file for so many `seconds` of virtual time.
fn run(
    file: &str,
    load: &str,
    seed: u64,
    seconds: f64,
    limiter: impl Fn() -> Limiter,
) -> trace::Trace {
    let file = root().join(format!("tests/scenarios/{file}.yaml"));
    let scenario = scenario::Scenario::read(&file).expect("a sound scenario");
    let load = scenario.loads.iter().find(|own| own.name == load);
    let job = evaluate::Job {
        scenario: &scenario,
        load: load.expect("the file has it"),
    };
    let mut setup = evaluate::setup(&job, &scenario.plant, seed);
    setup.seconds = seconds;
    sim::run(&setup, limiter)
}

/// The figures of the default rule and of a fixed limit under one load of a scenario file, in these
/// seconds of virtual time. Both are means over a few seeds.
fn against_fixed(file: &str, load: &str, fixed: u32, seconds: (f64, f64)) -> [oracle::Part; 2] {
    let seeds = [1, 2, 3];
    [None, Some(fixed)].map(|limit| {
        let mut mean = oracle::Part::default();
        for seed in seeds {
            let limiter = || limit.map_or_else(|| anchors::limiter("little"), anchors::fixed);
            let trace = run(file, load, seed, seconds.1, limiter);
            let part = oracle::parts(&trace, &[seconds]).remove(0);
            mean.throughput += part.throughput / seeds.len() as f64;
            mean.latency += part.latency / seeds.len() as f64;
            mean.p99 += part.p99 / seeds.len() as f64;
        }
        mean
    })
}

#[test]
fn figures_stay_within_the_ranges_of_their_scenarios() {
    let flags = "--only little --seed 1 --table --load closed4k --load leavers60";
    let mut arguments = Arguments::parse(flags.split(' ').map(str::to_owned)).unwrap();
    let files = ["serial3ms.yaml", "collapse.yaml", "gc200ms.yaml"];
    arguments.scenarios = files.map(|name| folder().join(name)).into();
    assert_eq!(evaluate(&arguments), Ok(true));
}

/// The documents have the figures for many seeds. These few show a rule that is broken.
#[test]
fn most_drawn_fleets_are_good_and_few_collapse() {
    use scoreboard::Row;
    for (row, good) in [
        (Row::Plain, 15),
        (Row::Crowded, 17),
        (Row::Slow, 10),
        (Row::Added, 12),
        (Row::Shared, 12),
        (Row::Unmerged, 12),
    ] {
        let drawn = scoreboard::draw(row, 1..21, 1);
        let score = scoreboard::score(&drawn, Some(&|| anchors::limiter("little")), 1);
        assert!(
            score.good >= good && score.collapsed <= 3,
            "{row:?}: {score:#?}"
        );
    }
}

#[test]
fn few_healthy_loads_are_harmed() {
    let drawn = scoreboard::draw(scoreboard::Row::Healthy, 1..101, 1);
    let score = scoreboard::score(&drawn, Some(&|| anchors::limiter("little")), 1);
    assert!(score.good >= 92 && score.collapsed <= 2, "{score:#?}");
}

#[test]
fn the_scoreboard_shows_that_direct_calls_collapse_in_a_crowd() {
    let drawn = scoreboard::draw(scoreboard::Row::Crowded, 1..7, 1);
    assert!(scoreboard::score(&drawn, None, 1).collapsed >= 3);
}

#[test]
fn callers_fare_no_worse_than_with_direct_calls() {
    let file = root().join("benches/limiter/direct/cases.yaml");
    let mut misses = Vec::new();
    for (name, case) in direct::read(&file).unwrap() {
        let missed = direct::compare(&case, 1)
            .into_iter()
            .filter(|(holds, _)| !holds);
        misses.extend(missed.map(|(_, figures)| format!("{name}: {figures}")));
    }
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
fn an_upstream_that_works_on_many_batches_at_once_gets_as_many_as_callers_need() {
    let [own, fixed] = against_fixed("contention", "open60", 38, (9.0, 10.0));
    assert!(own.p99 < 2.0 * fixed.p99, "{} {}", own.p99, fixed.p99);
}

#[test]
fn under_a_light_load_a_batch_does_not_wait_here_for_the_next_sync_of_a_group_commit() {
    let [own, fixed] = against_fixed("groupcommit", "open30", 8, (4.0, 8.0));
    assert!(own.p99 < 1.4 * fixed.p99, "{} {}", own.p99, fixed.p99);
}

#[test]
fn a_long_path_is_kept_full() {
    let [own, fixed] = against_fixed("far-scatter", "closed4k", 20, (4.0, 20.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.97, "{ratio}");
}

#[test]
fn sidecars_that_come_late_keep_the_throughput() {
    let [own, fixed] = against_fixed("fleet-late", "closed16k", 1, (20.0, 26.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.95, "{ratio}");
}

#[test]
fn sidecars_do_not_keep_to_one_batch_beside_one_that_sends_two() {
    let is_first = Cell::new(true);
    let limiter = || match is_first.replace(false) {
        true => anchors::fixed(2),
        false => anchors::limiter("little"),
    };
    let carried = run("fleet", "closed32k", 1, 30.0, limiter).by_sidecar;
    let least = carried[1..].iter().copied().fold(f64::INFINITY, f64::min);
    assert!(carried[0] < 1.1 * least, "{carried:?}");
}

#[test]
fn sidecars_that_share_a_group_commit_still_find_it() {
    let [own, fixed] = against_fixed("fleet-groupcommit", "closed16k", 17, (8.0, 12.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.96, "{ratio}");
}

#[test]
fn a_full_batch_does_not_miss_a_sync_because_nothing_waits_behind_it() {
    let [own, fixed] = against_fixed("groupcommit", "closed4k", 38, (4.0, 12.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.94, "{ratio}");
}

#[test]
fn callers_do_not_pile_up_in_a_crowd_whose_load_swings() {
    let [own, fixed] = against_fixed("crowd", "swing", 1, (24.0, 32.0));
    assert!(own.p99 < 2.2 * fixed.p99, "{} {}", own.p99, fixed.p99);
}

#[test]
fn a_long_path_gets_only_a_short_queue() {
    let [own, fixed] = against_fixed("geo30ms", "closed4k", 26, (4.0, 8.0));
    let ratio = own.latency / fixed.latency;
    assert!(ratio < 1.7, "{ratio}");
}

#[test]
fn a_path_that_doubles_is_soon_full_again() {
    let [own, fixed] = against_fixed("step-double", "closed20k", 18, (11.1, 12.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.9, "{ratio}");
}

#[test]
fn overloaded_sidecars_with_very_short_deadlines_keep_some_goodput() {
    let [own, fixed] = against_fixed("fleet-tight", "over300", 1, (6.0, 10.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.7, "{ratio}");
}

#[test]
fn a_leader_that_moves_far_away_is_kept_busy_again_within_two_seconds() {
    for load in ["closed10k", "open40"] {
        let [own, fixed] = against_fixed("raft-failover", load, 26, (13.4, 18.0));
        let ratio = own.throughput / fixed.throughput;
        assert!(ratio > 0.92, "{load}: {ratio}");
    }
}

#[test]
fn overloaded_sidecars_of_a_serial_raft_core_keep_its_throughput() {
    let [own, fixed] = against_fixed("openraft-5", "over150-dl250", 2, (20.0, 30.0));
    let ratio = own.throughput / fixed.throughput;
    assert!(ratio > 0.75, "{ratio}");
}

#[test]
fn eight_workers_are_kept_busy_with_a_short_queue() {
    let [own, fixed] = against_fixed("pool", "closed1500", 8, (10.0, 40.0));
    assert!(own.throughput > 0.97 * fixed.throughput, "{own:?}");
    assert!(own.latency < 3.3 * fixed.latency, "{own:?}");
}

#[test]
fn calls_that_hang_or_are_rejected_leave_most_of_the_throughput() {
    for (file, load, limit, least) in [
        ("hung", "closed4k", 4, 0.95),
        ("exhausted", "closed8k", 16, 0.8),
    ] {
        let [own, fixed] = against_fixed(file, load, limit, (5.0, 15.0));
        let ratio = own.throughput / fixed.throughput;
        assert!(ratio > least, "{file}: {ratio}");
    }
}
