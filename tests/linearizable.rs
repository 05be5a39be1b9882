//! Histories of real nodes and sidecars under faults are linearizable, by the checker of Wing, Gong
//! and Lowe that `todc-utils` has.
//!
//! The sidecars run policies/cluster.yaml. `make test` checks one history with every fault, and
//! `make linearizable` many with random ones.

mod callers;
mod model;
mod stage;

use std::env;

use self::stage::{FAULTS, Stage};
use crate::support::{faults::Rule, nodes::Nodes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_with_every_fault_is_linearizable() {
    let mut stage = Stage::set().await;
    let callers = stage.callers(1, false);
    for (fault, node) in FAULTS.into_iter().zip([1, 2, 3].into_iter().cycle()) {
        stage.suffer(fault, node, &callers).await;
    }
    assert_eq!(model::violated(callers.stop().await), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_checker_finds_stale_reads() {
    let stage = Stage::set().await;
    // A node that is cut off still answers stale reads.
    let lagging = Nodes::other_than(stage.nodes.leader(1).await)[0];
    let others = Nodes::other_than(lagging);
    stage.nodes.faults().around(lagging, &others, Rule::Hold);
    let callers = stage.callers(1, true);
    callers.until_answered(1_500).await;
    assert!(model::violated(callers.stop().await).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "half an hour: make linearizable"]
#[allow(clippy::print_stderr)] // people run it to see the seeds
async fn many_histories_with_random_faults_are_linearizable() {
    let number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let first = number("FERRY_HISTORY_SEED").unwrap_or(1);
    let mut stage = Stage::set().await;
    for seed in first..first + number("FERRY_HISTORIES").unwrap_or(200) {
        let mut chance = fastrand::Rng::with_seed(seed);
        let faults = [(); 2].map(|()| (FAULTS[chance.usize(..FAULTS.len())], chance.u64(1..=3)));
        let callers = stage.callers(seed, false);
        for (fault, node) in faults {
            stage.suffer(fault, node, &callers).await;
        }
        let history = callers.stop().await;
        eprintln!("seed {seed}: {faults:?}, {} operations", history.len());
        assert_eq!(model::violated(history), None, "seed {seed}");
    }
}
