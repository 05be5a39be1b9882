//! Tests what callers and operators see when the leader is lost, and what a node does if its leader
//! lacks committed log entries.

use std::process::Command;

use ferry_base::proto::meta::GetRequest;
use futures_util::future::join_all;

use crate::support::{
    faults::Rule,
    hot::{common, offset, set},
    nodes::Nodes,
    process::Sidecar,
    served::patient,
    until,
};

const NODES: [u64; 3] = [1, 2, 3];

/// Starts three nodes behind a sidecar with the shipped policy, and stores one value.
async fn cluster() -> (Nodes, Sidecar) {
    let nodes = Nodes::three_hasty().await;
    let sidecar = Sidecar::with_policy(&patient(&nodes.policy(NODES))).await;
    common(sidecar.address).await.set(set(7)).await.unwrap();
    (nodes, sidecar)
}

fn get() -> GetRequest {
    let key = "k/007".into();
    GetRequest { key }
}

async fn all_reads_succeed(sidecar: &Sidecar) {
    let client = common(sidecar.address).await;
    for got in join_all((0..30).map(async |_| client.clone().get(get()).await)).await {
        assert_eq!(got.unwrap().into_inner().value, "value 007");
    }
}

#[tokio::test]
async fn reads_wait_out_an_election() {
    let (mut nodes, sidecar) = cluster().await;
    nodes.kill(nodes.leader(1).await).await;
    all_reads_succeed(&sidecar).await;
}

const PORT_CLOSED: &str = "its port is closed";

/// Starts three nodes with long election timeouts, and returns them and their leader.
async fn with_slow_timers() -> (Nodes, u64) {
    let nodes = Nodes::three().await;
    nodes.until_level(&NODES).await;
    let leader = nodes.leader(1).await;
    (nodes, leader)
}

#[tokio::test]
async fn each_follower_finds_a_crashed_leader_and_they_replace_it() {
    let (mut nodes, leader) = with_slow_timers().await;
    nodes.kill(leader).await;
    for node in Nodes::other_than(leader) {
        nodes.until_said(node, PORT_CLOSED).await;
        nodes
            .line(node)
            .await
            .create_soon("after", b"session")
            .await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn one_follower_whose_connections_are_refused_deposes_nobody() {
    let (nodes, leader) = with_slow_timers().await;
    let term = nodes.reported(leader, leader).await["term"].clone();
    assert!(term.is_number());
    // The first must uphold the lease again when the second asks for votes.
    for follower in Nodes::other_than(leader) {
        nodes.faults().around(leader, &[follower], Rule::Reset);
        nodes.until_said(follower, PORT_CLOSED).await;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        nodes.faults().around(leader, &[follower], Rule::Pass);
        nodes
            .line(leader)
            .await
            .create_soon("healed", b"session")
            .await;
        nodes.until_level(&NODES).await;
        assert_eq!(nodes.reported(leader, leader).await["term"], term);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_that_restarts_at_once_loses_no_write() {
    let (mut nodes, sidecar) = cluster().await;
    for n in 10..13 {
        let leader = nodes.leader(1).await;
        nodes.kill(leader).await;
        nodes.start(leader);
        common(sidecar.address).await.set(set(n)).await.unwrap();
        nodes.until_ready(leader).await;
        nodes.until_level(&NODES).await;
    }
    all_reads_succeed(&sidecar).await;
    Nodes::done(&nodes.cluster(1, &["check"]).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn reads_avoid_a_removed_node() {
    let (nodes, sidecar) = cluster().await;
    nodes.change(1, "remove", 3).await;
    until("node 3 refuses reads", async || {
        common(nodes.address(3)).await.get(get()).await.is_err()
    })
    .await;
    all_reads_succeed(&sidecar).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn calls_outlast_a_frozen_leader() {
    let (nodes, sidecar) = cluster().await;
    let client = common(sidecar.address).await;
    nodes.signal(nodes.leader(1).await, "STOP").await;
    let writes = (10..30).map(async |n| {
        client.clone().set(set(n)).await?;
        let save = offset("shard", n as u64, None);
        client.clone().save_offset_data(save).await
    });
    let (written, ()) = tokio::join!(join_all(writes), all_reads_succeed(&sidecar));
    for answer in written {
        answer.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn check_waits_out_an_election() {
    let mut nodes = Nodes::three_hasty().await;
    let leader = nodes.leader(1).await;
    nodes.kill(leader).await;
    let output = nodes
        .cluster(Nodes::other_than(leader)[0], &["check"])
        .await;
    let said = String::from_utf8_lossy(&output.stderr);
    let only_the_dead = format!("node {leader} was not compared");
    assert!(said.contains(&only_the_dead), "{said}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_keeps_committed_entries_that_its_leader_lacks() {
    let mut nodes = Nodes::three_hasty().await;
    let [intact, copied, lagging] = NODES;
    nodes.until_level(&NODES).await;
    nodes.kill(copied).await;
    let (directory, copy) = (nodes.data_dir(copied), nodes.home().join("copy"));
    let copying = Command::new("cp")
        .arg("-a")
        .args([&directory, &copy])
        .status();
    assert!(copying.unwrap().success());
    nodes.kill(lagging).await;
    nodes.start(copied);
    nodes.until_ready(copied).await;
    let line = nodes.line(intact).await;
    line.create_soon("acknowledged", b"session").await;
    line.list_soon(&[], "acknowledged").await;
    // In this order, or the copied node would take over, and then lead the same term again.
    nodes.kill(copied).await;
    nodes.signal(intact, "TERM").await;
    nodes.ended(intact).await;

    nodes.wipe(copied);
    std::fs::rename(copy, directory).unwrap();
    nodes.start(copied);
    nodes.start(lagging);
    nodes.until_ready(lagging).await;
    let line = nodes.line(lagging).await;
    for n in 0..20 {
        line.create_soon(&format!("later-{n}"), b"session").await;
    }

    nodes.start(intact);
    nodes
        .until_not_ready(intact, "which this node has committed")
        .await;
    nodes.until_said(intact, "Repairing a replica").await;
    assert!(
        common(nodes.address(intact))
            .await
            .get(get())
            .await
            .is_err()
    );
    let (line, stale) = (nodes.line(intact).await, [("ferry-read", "stale")]);
    assert_eq!(line.list_soon(&stale, "acknowledged").await.len(), 1);
    assert_eq!(line.list_soon(&stale, "later-19").await.len(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_budget_too_small_for_the_groups_is_reported() {
    for (groups, is_reported) in [(1, false), (4, true)] {
        let mut nodes = Nodes::new();
        nodes.hasty = true;
        nodes.settings = format!("groups: {groups}\n");
        nodes.variables = vec![("FERRY_MEMORY_LIMIT".into(), "512MiB".into())];
        nodes.found(&[1]).await;
        nodes.until_said(1, "peers call").await;
        assert_eq!(nodes.said(1).contains("too small"), is_reported);
    }
}
