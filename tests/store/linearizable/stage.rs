//! The cluster for the linearizability tests: three nodes, two sidecars, and the faults to inject.

use std::{env, net::SocketAddr, time::Duration};

use tokio::time;

use super::{callers::Callers, procedures::Origin};
use crate::support::{
    faults::{Faults, Rule},
    nodes::Nodes,
    process::Sidecar,
    until,
};

pub(super) const NODES: [u64; 3] = [1, 2, 3];
/// How long a fault lasts. It is longer than an election.
pub(super) const FAULT_LASTS: Duration = Duration::from_secs(2);
/// The environment variable that selects another binary for the nodes, such as a release.
const BINARY: &str = "FERRY_HISTORY_BINARY";

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The first sidecar's replies are held back, and then its connections are reset.
    LoseReplies,
    Kill,
    Pause,
    Partition,
    Transfer,
}

pub(super) const FAULTS: [Fault; 5] = [
    Fault::LoseReplies,
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::Transfer,
];

pub(super) struct Stage {
    pub(super) nodes: Nodes,
    sidecars: [Sidecar; 2],
    /// The links between the first sidecar, which has the number 0 here, and the nodes.
    links: Faults,
    /// Whether the nodes purge their logs early, so that a new node installs a snapshot.
    pub(super) purges: bool,
}

impl Stage {
    pub(super) async fn set(origin: Origin, purges: bool) -> Self {
        let mut nodes = Nodes::new();
        nodes.hasty = true;
        let log = if purges { "1MiB" } else { "1GiB" };
        nodes.settings = format!("groups: 2\nsnapshot_log_bytes: {log}\n");
        if let Some(binary) = env::var_os(BINARY) {
            nodes.binary = binary.into();
        }
        origin.form(&mut nodes).await;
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
            purges,
        }
    }

    pub(super) async fn assert_replicas_equal(&self) {
        // The other binary may be a release that has no `cluster check`.
        if env::var_os(BINARY).is_some() {
            return;
        }
        until("all replicas are compared", async || {
            let output = self.nodes.cluster(1, &["check"]).await;
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(!said.contains("differ"), "{said}");
            output.status.success()
        })
        .await;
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
            Fault::Transfer => self.nodes.change(others[0], "transfer", node).await,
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
}
