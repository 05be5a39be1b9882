//! Tests that ferry adapts its settings to whether its own store uses group commit, both when the
//! store is embedded and when `ferry init` writes a policy for a node.

use std::{net::SocketAddr, time::Duration};

use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy},
    net::{TcpListener, TcpStream},
    process::Command,
};

use crate::support::{
    admin,
    client::Line,
    nodes::Nodes,
    process::{Sidecar, tier_policy},
    served::patient,
    slow_disk::SlowDisk,
};

const SERIAL: &str = "pipeline: serial\n";
const NEITHER: (bool, u64) = (false, 256);

/// Returns `group_commit` and `limit.max` from the policy that `init` writes for `node`.
async fn keys(node: SocketAddr) -> (bool, u64) {
    let mut init = Command::new(env!("CARGO_BIN_EXE_ferry"));
    init.args(["init", "--enforce", "--upstream", &node.to_string()]);
    let text = Nodes::done(&init.output().await.unwrap());
    assert!(text.contains("# Set group_commit only if") && text.contains("# Set limit.max to 1"));
    let policy: Value = serde_yaml::from_str(&text).unwrap();
    let upstream = &policy["upstream"];
    (
        upstream["group_commit"] == true,
        upstream["limit"]["max"].as_u64().unwrap(),
    )
}

fn embedded(pipeline: &str) -> String {
    patient(include_str!("../../../policies/embedded.yaml"))
        .replace("pipeline: full", &format!("pipeline: {pipeline}"))
}

#[tokio::test]
#[ignore = "slow"]
async fn init_fits_a_lone_node() {
    for (settings, expected) in [
        ("", (true, 256)),
        (SERIAL, (false, 1)),
        ("pipeline: serial\ngroups: 2\n", NEITHER),
    ] {
        let mut nodes = Nodes::new();
        nodes.hasty = true;
        nodes.settings = settings.into();
        nodes.found(&[1]).await;
        assert_eq!(keys(nodes.address(1)).await, expected, "{settings}");
    }
}

/// Starts a TCP proxy to `node` that delays requests by 40 ms, and returns its address.
async fn far_from(node: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let (mut requests, mut to_caller) = caller.into_split();
            let (mut replies, mut to_node) = TcpStream::connect(node).await.unwrap().into_split();
            tokio::spawn(async move { copy(&mut replies, &mut to_caller).await });
            tokio::spawn(async move {
                let mut bytes = [0; 4096];
                while let Ok(length @ 1..) = requests.read(&mut bytes).await {
                    tokio::time::sleep(Duration::from_millis(40)).await;
                    _ = to_node.write_all(&bytes[..length]).await;
                }
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow"]
async fn a_distant_serial_node_keeps_its_permits() {
    let mut nodes = Nodes::new();
    nodes.hasty = true;
    nodes.settings = SERIAL.into();
    nodes.found(&[1]).await;
    assert_eq!(keys(far_from(nodes.address(1)).await).await, NEITHER);
}

#[tokio::test]
#[ignore = "slow"]
async fn init_declares_a_group_commit_only_if_all_members_do() {
    let mut nodes = Nodes::three().await;
    let leader = nodes.leader(1).await;
    let [other, _] = Nodes::other_than(leader);
    assert_eq!(keys(nodes.address(leader)).await, (true, 256));
    nodes.kill(other).await;
    assert_eq!(keys(nodes.address(leader)).await, NEITHER);
    nodes.settings = SERIAL.into();
    nodes.configure(other, &[1, 2, 3], "ferry");
    nodes.start(other);
    nodes.until_ready(other).await;
    for node in [leader, other] {
        assert_eq!(keys(nodes.address(node)).await, NEITHER);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_pipelined_embedded_store_gets_a_wide_limit() {
    for (pipeline, is_wide) in [("full", true), ("serial", false)] {
        let home = tempfile::tempdir().unwrap();
        let disk = SlowDisk::new(home.path());
        let variables = disk.variables();
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| (&**name, &**value)));
        let store = Sidecar::with_variables(&embedded(pipeline), &variables).await;
        let line = Line::open(store.address).await;
        disk.slow();
        line.create("a", b"session").await;
        let limit = admin::metric(store.admin, "ferry_limit", "").await;
        assert_eq!(limit >= 8.0, is_wide, "{pipeline}: {limit}");
    }
}

#[tokio::test]
async fn only_the_gateway_keeps_the_one_permit() {
    let policy = include_str!("../../../policies/cluster.yaml").replace("max: 256", "max: 1");
    for (tier, max) in [("--gateway", Some(1)), ("--sidecar", None)] {
        let text = tier_policy(tier, &policy, "127.0.0.1:1".parse().ok()).await;
        let written: Value = serde_yaml::from_str(&text).unwrap();
        assert_eq!(written["upstream"]["limit"]["max"].as_u64(), max, "{text}");
    }
}
