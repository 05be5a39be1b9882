//! Tests what callers and operators see when the cluster's membership changes.

use ferry_base::{proto::meta::GetRequest, telemetry::names};
use tonic::{Code, Status};

use crate::support::{
    admin,
    hot::{common, set},
    nodes::Nodes,
    until,
};

const REMOVED: &str = "removed from the cluster; stop it";

async fn cluster() -> Nodes {
    let mut nodes = Nodes::new();
    nodes.settings = "groups: 2\n".into();
    nodes.found(&[1, 2, 3]).await;
    common(nodes.address(1)).await.set(set(0)).await.unwrap();
    nodes
}

async fn read(nodes: &Nodes, node: u64) -> Result<String, Status> {
    let request = GetRequest { key: set(0).key };
    let reply = common(nodes.address(node)).await.get(request).await?;
    Ok(reply.into_inner().value)
}

async fn assert_removed(nodes: &Nodes, node: u64) {
    let refused = read(nodes, node).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("was removed"), "{refused}");
    nodes.until_not_ready(node, REMOVED).await;
    nodes.until_said(node, REMOVED).await;
}

/// Waits until `node` reports this many `voters` and `learners` per group. Only the sums over its
/// two groups are compared.
async fn until_members(nodes: &Nodes, node: u64, voters: f64, learners: f64) {
    let sum = async |name| admin::metric(nodes.admin(node), name, "").await;
    until("the gauges show the members", async || {
        sum(names::RAFT_VOTERS).await == 2.0 * voters
            && sum(names::RAFT_LEARNERS).await == 2.0 * learners
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_node_refuses_reads_until_it_is_added_again() {
    let nodes = cluster().await;
    until_members(&nodes, 3, 3.0, 0.0).await;
    // First as a voter, then as a learner.
    for _ in 0..2 {
        nodes.change(1, "remove", 3).await;
        assert_removed(&nodes, 3).await;
        until_members(&nodes, 3, 0.0, 0.0).await;
        until_members(&nodes, 1, 2.0, 0.0).await;
        nodes.change(1, "add", nodes.gate(3)).await;
        nodes.until_ready(3).await;
        assert_eq!(read(&nodes, 3).await.unwrap(), set(0).value);
        until_members(&nodes, 1, 2.0, 1.0).await;
    }
    nodes.change(1, "promote", 3).await;
    until_members(&nodes, 3, 3.0, 0.0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_leader_says_so_and_the_change_is_counted() {
    let nodes = cluster().await;
    let leader = nodes.leader(1).await;
    let [other, _] = Nodes::other_than(leader);
    // A node's first leader is no change.
    until("both groups report their first leader", async || {
        admin::metric(nodes.admin(other), names::RAFT_HAS_LEADER, "").await == 2.0
    })
    .await;
    nodes.change(other, "remove", leader).await;
    assert_removed(&nodes, leader).await;
    until("the change is counted", async || {
        admin::metric(nodes.admin(other), names::RAFT_LEADER_CHANGES, "").await > 0.0
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_was_removed_while_down_finds_out() {
    let mut nodes = cluster().await;
    let leader = nodes.leader(1).await;
    let [other, _] = Nodes::other_than(leader);
    nodes.kill(leader).await;
    nodes.change(other, "remove", leader).await;
    nodes.start(leader);
    nodes.until_said(leader, REMOVED).await;
    nodes.until_not_ready(leader, REMOVED).await;
    until_members(&nodes, leader, 0.0, 0.0).await;
    assert_removed(&nodes, leader).await;
}
