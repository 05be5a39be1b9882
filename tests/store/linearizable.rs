//! Checks that histories of real nodes and sidecars under faults are linearizable, with the
//! Wing-Gong-Lowe checker from `todc-utils`.
//!
//! The sidecars run policies/cluster.yaml. `make test-all` checks histories with every fault and
//! every procedure of the manual. `make linearizable` checks many histories with random faults and
//! procedures.

mod callers;
mod model;
mod procedures;
mod stage;

use std::env;

use self::{
    procedures::{ORIGINS, Origin, PROCEDURES, Procedure},
    stage::{FAULTS, Stage},
};
use crate::support::{faults::Rule, nodes::Nodes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_history_with_every_fault_is_linearizable() {
    let mut stage = Stage::set(Origin::Founded, true).await;
    let callers = stage.callers(1, false);
    for (fault, node) in FAULTS.into_iter().zip([1, 2, 3].into_iter().cycle()) {
        stage.suffer(fault, node, &callers).await;
    }
    stage.follow(Procedure::Replace, 3, &callers).await;
    assert_eq!(model::violated(callers.stop().await), None);
    stage.assert_replicas_equal().await;
}

/// Runs each procedure at its node under load. Checks that the history is linearizable and the
/// replicas are equal. The cluster keeps its whole log, so that a new node replays it.
async fn assert_linearizable(origin: Origin, procedures: &[(Procedure, u64)]) {
    let mut stage = Stage::set(origin, false).await;
    let callers = stage.callers(1, false);
    for (procedure, node) in procedures {
        stage.follow(*procedure, *node, &callers).await;
    }
    assert_eq!(model::violated(callers.stop().await), None);
    stage.assert_replicas_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_restored_node_is_replaced_under_its_number() {
    let procedures = [(Procedure::Replace, 1), (Procedure::ReplaceAndCrash, 1)];
    assert_linearizable(Origin::Restored, &procedures).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_that_was_once_alone_loses_its_volume() {
    let procedures = [
        (Procedure::LoseVolume, 1),
        (Procedure::ShrinkAndGrow, 2),
        (Procedure::LoseVolume, 2),
    ];
    assert_linearizable(Origin::Grown, &procedures).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_removed_node_gets_no_vote_from_a_replaced_one() {
    assert_linearizable(Origin::Founded, &[(Procedure::ReviveRemoved, 3)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_checker_finds_stale_reads() {
    let stage = Stage::set(Origin::Founded, true).await;
    // A node that is cut off still answers stale reads.
    let lagging = Nodes::other_than(stage.nodes.leader(1).await)[0];
    let others = Nodes::other_than(lagging);
    stage.nodes.faults().around(lagging, &others, Rule::Hold);
    let callers = stage.callers(1, true);
    callers.until_answered(1_500).await;
    assert!(model::violated(callers.stop().await).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "an hour: make linearizable"]
#[allow(clippy::print_stderr)] // people run it to see the seeds
async fn many_histories_with_random_faults_are_linearizable() {
    let number = |name: &str| env::var(name).ok()?.parse::<u64>().ok();
    let first = number("FERRY_HISTORY_SEED").unwrap_or(1);
    for seed in first..first + number("FERRY_HISTORIES").unwrap_or(200) {
        let mut chance = fastrand::Rng::with_seed(seed);
        let origin = ORIGINS[chance.usize(..ORIGINS.len())];
        let purges = chance.u8(..4) == 0;
        let procedure = PROCEDURES[chance.usize(..PROCEDURES.len())];
        let fault = FAULTS[chance.usize(..FAULTS.len())];
        // Node 1 is the one that was alone, so it is drawn more often.
        let [followed, suffered] = [chance.u64(0..=3).max(1), chance.u64(1..=3)];
        eprintln!(
            "seed {seed}: {origin:?}, purges: {purges}, {procedure:?} at {followed}, {fault:?} at \
             {suffered}"
        );
        let mut stage = Stage::set(origin, purges).await;
        let callers = stage.callers(seed, false);
        stage.follow(procedure, followed, &callers).await;
        stage.suffer(fault, suffered, &callers).await;
        let history = callers.stop().await;
        eprintln!("seed {seed}: {} operations", history.len());
        assert_eq!(model::violated(history), None, "seed {seed}");
        stage.assert_replicas_equal().await;
    }
}
