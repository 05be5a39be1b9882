//! Runs the operator's procedures from docs/store/cluster.md, and the mistakes that it warns of.

use ferry_base::proto::meta::SetRequest;
use tokio::{process::Command, time};
use tonic::Code;

use super::{
    callers::Callers,
    stage::{FAULT_LASTS, NODES, Stage},
};
use crate::support::{
    client::{frame, grpc},
    faults::Rule,
    nodes::Nodes,
    until,
};

/// How a cluster came to have its three nodes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Founded,
    /// Node 1 founded the cluster alone, and its node file still lists no other member.
    Grown,
    /// Node 1 was restored from a backup.
    Restored,
}

pub(super) const ORIGINS: [Origin; 3] = [Origin::Founded, Origin::Grown, Origin::Restored];

impl Origin {
    pub(super) async fn form(self, nodes: &mut Nodes) {
        if matches!(self, Self::Founded) {
            nodes.found(&NODES).await;
            return write_ballast(nodes, 1).await;
        }
        nodes.found(&[1]).await;
        write_ballast(nodes, 1).await;
        if matches!(self, Self::Restored) {
            let [admin, file] = [nodes.admin(1).to_string(), "node1.yaml".to_owned()];
            snapshot(nodes, ["save", "--admin", &admin, "--to", "backup"]).await;
            nodes.kill(1).await;
            nodes.wipe(1);
            snapshot(nodes, ["restore", "--from", "backup", "--config", &file]).await;
            nodes.start(1);
            nodes.until_ready(1).await;
            write_ballast(nodes, 1).await;
        }
        for node in [2, 3] {
            nodes.place(node).await;
            add(nodes, node, 1).await;
            nodes.change(1, "promote", node).await;
        }
    }
}

async fn snapshot(nodes: &Nodes, arguments: [&str; 5]) {
    let mut command = Command::new(&nodes.binary);
    command.arg("snapshot").args(arguments);
    Nodes::done(&command.current_dir(nodes.home()).output().await.unwrap());
}

/// Writes 4 MiB, so that a new node that replays the log stays at the current membership for a
/// while.
async fn write_ballast(nodes: &Nodes, node: u64) {
    let line = nodes.line(node).await;
    for _ in 0..16 {
        let ballast = SetRequest {
            key: format!("ballast-{}", fastrand::u64(..)),
            value: "x".repeat(256 << 10),
            entries: Vec::new(),
        };
        until("the ballast is written", async || {
            let set = grpc("/meta.service.common.MetaServiceService/Set");
            line.ask(set, frame(&ballast)).await.status().code() == Code::Ok
        })
        .await;
    }
}

/// Starts `node` without `members`, and has the node `asked` add it to the cluster.
async fn add(nodes: &mut Nodes, node: u64, asked: u64) {
    nodes.configure(node, &[], "ferry");
    nodes.start(node);
    nodes.until_not_ready(node, "").await;
    nodes.change(asked, "add", nodes.gate(node)).await;
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Procedure {
    /// The node is removed, wiped, added again and promoted.
    Replace,
    /// Like `Replace`, but the node is killed while it catches up, and restarts cut off from the
    /// others.
    ReplaceAndCrash,
    /// The other two nodes are removed, and later added with empty directories.
    ShrinkAndGrow,
    /// The node restarts with an empty directory and its old file, without having been removed.
    LoseVolume,
    /// The node is removed while it is down, and starts with its old data while another node is
    /// being replaced. Those two are a majority of the membership that the removed node remembers.
    ReviveRemoved,
}

pub(super) const PROCEDURES: [Procedure; 5] = [
    Procedure::Replace,
    Procedure::ReplaceAndCrash,
    Procedure::ShrinkAndGrow,
    Procedure::LoseVolume,
    Procedure::ReviveRemoved,
];

impl Stage {
    /// Runs a procedure at `node`, and waits until all three nodes are voters and serve the
    /// `callers`.
    pub(super) async fn follow(&mut self, procedure: Procedure, node: u64, callers: &Callers) {
        let others @ [asked, third] = Nodes::other_than(node);
        callers.until_answered(100).await;
        match procedure {
            Procedure::Replace => {
                self.remove(node, asked).await;
                add(&mut self.nodes, node, asked).await;
            }
            Procedure::ReplaceAndCrash => {
                self.remove(node, asked).await;
                self.nodes.faults().around(node, &others, Rule::Slow);
                add(&mut self.nodes, node, asked).await;
                time::sleep(FAULT_LASTS / 2).await;
                self.nodes.kill(node).await;
                self.nodes.faults().around(node, &others, Rule::Reset);
                self.nodes.start(node);
                time::sleep(FAULT_LASTS).await;
                self.nodes.faults().around(node, &others, Rule::Pass);
            }
            Procedure::ShrinkAndGrow => {
                for other in others {
                    self.remove(other, node).await;
                }
                write_ballast(&self.nodes, node).await;
                for other in others {
                    add(&mut self.nodes, other, node).await;
                    self.nodes.change(node, "promote", other).await;
                }
            }
            Procedure::LoseVolume => self.lose_volume(node, asked).await,
            Procedure::ReviveRemoved => self.revive(node, third, asked).await,
        }
        self.nodes.change(asked, "promote", node).await;
        for node in NODES {
            self.nodes.until_ready(node).await;
        }
        callers.until_answered(100).await;
    }

    /// Removes a node, stops it and empties its directory.
    async fn remove(&mut self, node: u64, asked: u64) {
        self.nodes.change(asked, "remove", node).await;
        self.nodes.kill(node).await;
        self.nodes.wipe(node);
        if self.purges {
            self.until_snapshot(asked).await;
        }
    }

    async fn lose_volume(&mut self, node: u64, asked: u64) {
        self.nodes.kill(node).await;
        self.nodes.wipe(node);
        self.nodes.start(node);
        // Wait for longer than a founder looks for its former cluster.
        time::sleep(FAULT_LASTS * 3 / 2).await;
        self.nodes.until_not_ready(node, "cluster remove").await;
        let gate = self.nodes.gate(node).to_string();
        until("the addition is refused with the remedy", async || {
            let output = self.nodes.cluster(asked, &["add", &gate]).await;
            assert!(!output.status.success(), "node {node} is still a member");
            String::from_utf8_lossy(&output.stderr).contains("remove it first")
        })
        .await;
        self.nodes.change(asked, "remove", node).await;
        self.nodes.change(asked, "add", gate).await;
    }

    async fn revive(&mut self, removed: u64, replaced: u64, asked: u64) {
        self.nodes.kill(removed).await;
        self.nodes.change(asked, "remove", removed).await;
        self.remove(replaced, asked).await;
        let faults = self.nodes.faults().clone();
        faults.around(asked, &[replaced], Rule::Slow);
        add(&mut self.nodes, replaced, asked).await;
        faults.around(asked, &[removed, replaced], Rule::Reset);
        self.nodes.start(removed);
        time::sleep(2 * FAULT_LASTS).await;
        faults.around(asked, &[removed, replaced], Rule::Pass);
        self.nodes.change(asked, "promote", replaced).await;
        self.nodes.until_said(removed, "stop it, or add it").await;
        let gate = self.nodes.gate(removed);
        self.nodes.change(asked, "add", gate).await;
    }

    /// Writes until `node` has made another snapshot of the first group, and purged its log.
    async fn until_snapshot(&self, node: u64) {
        let last = async || self.nodes.reported(node, node).await["snapshot_index"].clone();
        let before = last().await;
        until("the log is purged", async || {
            write_ballast(&self.nodes, node).await;
            last().await != before
        })
        .await;
    }
}
