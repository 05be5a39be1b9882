//! Three nodes, two sidecars, and the faults that they suffer.

use std::{net::SocketAddr, time::Duration};

use ferry::proto::meta::SetRequest;
use tokio::time;

use super::callers::Callers;
use crate::{
    process::Sidecar,
    support::{
        client::{frame, grpc},
        faults::{Faults, Rule},
        nodes::Nodes,
        until,
    },
};

const NODES: [u64; 3] = [1, 2, 3];
/// Longer than an election.
const FAULT_LASTS: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The first sidecar's replies are held back, and then its connections are reset.
    LoseReplies,
    Kill,
    Pause,
    Partition,
    Transfer,
    /// A node is removed, wiped and added again, so that it installs a snapshot.
    Replace,
}

pub(super) const FAULTS: [Fault; 6] = [
    Fault::LoseReplies,
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::Transfer,
    Fault::Replace,
];

pub(super) struct Stage {
    pub(super) nodes: Nodes,
    sidecars: [Sidecar; 2],
    /// The links between the first sidecar, as 0, and the nodes.
    links: Faults,
}

impl Stage {
    pub(super) async fn set() -> Self {
        let mut nodes = Nodes::new();
        nodes.hasty = true;
        nodes.settings = "groups: 2\nsnapshot_log_bytes: 1MiB\n".into();
        nodes.found(&NODES).await;
        let (links, direct) = (Faults::none(), nodes.policy(NODES));
        let mut gated = direct.clone();
        for node in NODES {
            let gate = links.gate(node, nodes.address(node)).await;
            gated = gated.replace(&nodes.address(node).to_string(), &gate.to_string());
        }
        let sidecars = [
            Sidecar::with_policy(&gated).await,
            Sidecar::with_policy(&direct).await,
        ];
        Self {
            nodes,
            sidecars,
            links,
        }
    }

    pub(super) fn callers(&self, seed: u64, stale: bool) -> Callers {
        let sidecars: [SocketAddr; 2] = self.sidecars.each_ref().map(|sidecar| sidecar.address);
        Callers::start(&sidecars, seed, stale)
    }

    /// Causes a fault at a node, ends it, and waits until the `callers` are served again.
    pub(super) async fn suffer(&mut self, fault: Fault, node: u64, callers: &Callers) {
        let others = Nodes::other_than(node);
        callers.until_answered(100).await;
        match fault {
            // Several times, since only the writes that are in flight are retried.
            Fault::LoseReplies => {
                for _ in 0..8 {
                    self.lose_replies().await;
                    callers.until_answered(100).await;
                }
            }
            Fault::Kill => {
                self.nodes.kill(node).await;
                time::sleep(FAULT_LASTS).await;
                self.nodes.start(node);
            }
            Fault::Pause => {
                self.nodes.signal(node, "STOP").await;
                time::sleep(FAULT_LASTS).await;
                self.nodes.signal(node, "CONT").await;
            }
            Fault::Partition => {
                self.nodes.faults().around(node, &others, Rule::Hold);
                time::sleep(FAULT_LASTS).await;
                self.nodes.faults().around(node, &others, Rule::Pass);
            }
            Fault::Transfer => self.change(others[0], "transfer", &node.to_string()).await,
            Fault::Replace => self.replace(node, others[0]).await,
        }
        self.nodes.until_ready(node).await;
        callers.until_answered(100).await;
    }

    async fn lose_replies(&self) {
        for node in NODES {
            self.links.set(node, 0, Rule::Hold);
        }
        time::sleep(Duration::from_millis(150)).await;
        for rule in [Rule::Reset, Rule::Pass] {
            for node in NODES {
                self.links.set(node, 0, rule);
            }
            time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn replace(&mut self, node: u64, asked: u64) {
        self.change(asked, "remove", &node.to_string()).await;
        self.nodes.kill(node).await;
        self.nodes.wipe(node);
        self.until_snapshot(asked).await;
        self.nodes.configure(node, &[], "ferry");
        self.nodes.start(node);
        let address = self.nodes.gate(node).to_string();
        self.change(asked, "add", &address).await;
        self.change(asked, "promote", &node.to_string()).await;
    }

    /// Writes ballast until `node` has made two snapshots of the first group, so that the start of
    /// its log is purged.
    async fn until_snapshot(&self, node: u64) {
        let (line, mut snapshots) = (self.nodes.line(node).await, Vec::new());
        until("the log is purged", async || {
            for n in 0..16 {
                let ballast = SetRequest {
                    key: format!("ballast-{n}"),
                    value: "x".repeat(64 << 10),
                    entries: Vec::new(),
                };
                let set = grpc("/meta.service.common.MetaServiceService/Set");
                line.ask(set, frame(&ballast)).await;
            }
            snapshots.push(self.nodes.reported(node, node).await["snapshot_index"].clone());
            snapshots.dedup();
            snapshots.len() > 2
        })
        .await;
    }

    /// Runs `ferry cluster` until it succeeds.
    async fn change(&self, asked: u64, command: &str, target: &str) {
        until(command, async || {
            let output = self.nodes.cluster(asked, &[command, target]).await;
            output.status.success()
        })
        .await;
    }
}
