//! Tests a burst of calls to several newly started sidecars with the shipped policy, in front of a
//! serial node.

use futures_util::future::join_all;

use crate::support::{
    admin,
    client::{CREATE, Line, acknowledged, grpc, old_form},
    nodes::Nodes,
    process::{Sidecar, tier_policy},
    served::patient,
    slow_disk::SlowDisk,
    until,
};

const SIDECARS: usize = 6;
const CALLS_EACH: usize = 40;

struct Store {
    nodes: Nodes,
    disk: SlowDisk,
    policy: String,
}

impl Store {
    async fn start() -> Self {
        let mut nodes = Nodes::new();
        let disk = SlowDisk::new(nodes.home());
        nodes.variables = disk.variables();
        nodes.settings = "pipeline: serial\n".into();
        nodes.found(&[1]).await;
        let policy = patient(include_str!("../../policies/cluster.yaml"))
            .replace(
                "    - http://127.0.0.1:1232\n    - http://127.0.0.1:1233\n",
                "",
            )
            .replace("127.0.0.1:1231", &nodes.address(1).to_string());
        Self {
            nodes,
            disk,
            policy,
        }
    }

    /// Starts sidecars with `policy`, and calls them while each sync of the node takes a second.
    /// Checks that every session is stored, and returns how many batches the sidecars sent.
    async fn storm(&self, policy: &str) -> f64 {
        let sidecars = join_all((0..SIDECARS).map(|_| Sidecar::with_policy(policy))).await;
        let lines = join_all(sidecars.iter().map(|sidecar| Line::open(sidecar.address))).await;
        self.disk.slow();
        let mut calls = Vec::new();
        for number in 0..SIDECARS * CALLS_EACH {
            let session = old_form(&number.to_string(), b"session");
            calls.push(lines[number % SIDECARS].send(grpc(CREATE), session).await);
            // They arrive one by one, so only the limit can merge them.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        until("a sync ends", async || self.disk.synced() > 0).await;
        self.disk.quick();
        join_all(calls.into_iter().map(acknowledged)).await;
        assert_eq!(
            self.nodes.line(1).await.list_soon(&[], "").await.len(),
            SIDECARS * CALLS_EACH
        );
        join_all(sidecars.iter().map(batches)).await.iter().sum()
    }
}

async fn batches(ferry: &Sidecar) -> f64 {
    admin::metric(ferry.admin, "ferry_batches_total", "").await
}

#[tokio::test]
#[ignore = "slow"]
async fn cold_sidecars_send_few_batches() {
    let store = Store::start().await;
    let batches = store.storm(&store.policy).await;
    // Two each, and a few more if the machine stands still for seconds.
    assert!(batches <= 5.0 * SIDECARS as f64, "{batches}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_gateway_merges_their_batches_again() {
    let store = Store::start().await;
    let gateway = Sidecar::with_policy(&tier_policy("--gateway", &store.policy, None).await).await;
    let sent = store
        .storm(&tier_policy("--sidecar", &store.policy, Some(gateway.address)).await)
        .await;
    let entries = admin::metric(gateway.admin, "ferry_batch_entries_sum", "").await;
    assert_eq!(entries as usize, SIDECARS * CALLS_EACH);
    assert!(batches(&gateway).await < sent);
}
