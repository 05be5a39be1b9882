//! Checks the grades of a small sample of scenarios from the scoreboard's rows.

use super::*;

/// The published figures use many more seeds. This sample is enough to detect a broken rule.
#[test]
#[ignore = "searches the baselines of 120 scenarios, which takes minutes"]
fn most_of_many_seeds_are_good_and_few_collapse() {
    for (row, good) in [
        (Row::Plain, 15),
        (Row::Crowded, 17),
        (Row::Slow, 10),
        (Row::Added, 12),
        (Row::Shared, 12),
        (Row::Unmerged, 12),
        (Row::MixedOverloaded, 13),
    ] {
        let drawn = draw(row, 1..21, 1);
        let score = score(&drawn, Some(&|| anchors::limiter("little")), 1);
        assert!(
            score.good >= good && score.collapsed <= 3,
            "{row:?}: {score:#?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn few_healthy_loads_are_harmed() {
    let drawn = draw(Row::Healthy, 1..101, 1);
    let score = score(&drawn, Some(&|| anchors::limiter("little")), 1);
    assert!(score.good >= 92 && score.collapsed <= 2, "{score:#?}");
}

#[test]
#[ignore = "slow"]
fn few_healthy_loads_with_real_traffic_are_harmed() {
    let drawn = draw(Row::MixedHealthy, 1..101, 1);
    let score = score(&drawn, Some(&|| anchors::limiter("little")), 1);
    assert!(score.good >= 85 && score.collapsed <= 4, "{score:#?}");
}

#[test]
#[ignore = "slow"]
fn the_scoreboard_shows_that_direct_calls_collapse_in_a_crowd() {
    let drawn = draw(Row::Crowded, 1..7, 1);
    assert!(score(&drawn, None, 1).collapsed >= 3);
}

#[test]
fn threads_do_not_change_the_results() {
    let misses = |threads| {
        let drawn = draw(Row::Healthy, 1..9, threads);
        score(&drawn, Some(&|| anchors::fixed(1)), threads).misses
    };
    assert_eq!(misses(1), misses(3));
}

/// Two runs of each disturbance under each policy.
#[test]
#[ignore = "slow"]
fn few_runs_stay_stuck_after_a_disturbance() {
    let drawn = draw(Row::Recovery, 1..157, 1);
    let score = score(&drawn, Some(&|| anchors::limiter("little")), 1);
    assert!(score.good >= 146 && score.collapsed <= 5, "{score:#?}");
}
