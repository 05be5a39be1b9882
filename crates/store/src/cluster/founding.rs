//! How a cluster is founded (bootstrapped): once.
//!
//! Of the nodes that the configurations name as the first members, the one with the smallest
//! number founds the cluster. It waits until every other one answers and belongs to no
//! cluster. Then it draws the cluster's id, has each of them adopt it for good, and only then
//! gives the groups their members.
//!
//! A second founder, on purpose or by accident, finds a node that already has an id, and goes
//! no further. A node that lost its directory is stopped in the same way, and waits to be
//! removed and added again. If its file names no other node that still belongs to the cluster, only
//! a call from one of them can stop it. None may arrive in time, so it warns its operator earlier.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ferry_base::proto::raft::GreetReply;
use openraft::{
    BasicNode,
    async_runtime::watch::WatchReceiver as _,
    errors::{InitializeError, RaftError},
};
use tonic::Status;

use crate::{
    group::Groups,
    network::{Peers, greet, join},
    state_machine,
};

/// Pause before another attempt while other nodes are not ready yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before another attempt after an error that an operator has to fix.
const FAULT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many heartbeats a founder without other members listens for a cluster that it belonged to.
const LISTEN_HEARTBEATS: u32 = 20;

/// What the founder of a cluster needs.
pub(super) struct Founding {
    pub(super) peers: Peers,
    pub(super) groups: Groups,
    /// The first members and their peer addresses.
    pub(super) members: BTreeMap<u64, String>,
    pub(super) heartbeat: Duration,
}

/// Why there is no cluster yet.
enum Obstacle {
    /// It may pass by itself.
    Waiting(String),
    /// Somebody has to mend it, here or at another node.
    Refused(String),
}

impl Founding {
    /// Founds the cluster, unless that is another node's part or was done before. Returns when
    /// there is nothing left to do.
    pub(super) async fn run(self) {
        let own = self.peers.identity().node();
        if self.members.keys().next() != Some(&own) {
            return;
        }
        let mut told = String::new();
        // A node that starts again already belongs to its cluster, which is no news.
        let belonged = self.peers.identity().id().is_some();
        if !belonged && self.members.len() == 1 {
            tokio::time::sleep(LISTEN_HEARTBEATS * self.heartbeat).await;
        }
        // Kept, since the calls end when this node is removed. A listed node is asked instead.
        let mut claimant = None;
        loop {
            let unlisted = |node: &u64| !self.members.contains_key(node);
            claimant = claimant.or(self.peers.identity().claimant().filter(unlisted));
            let found = match claimant {
                Some(node) if self.peers.identity().id().is_none() => Err(claimed(own, node)),
                _ => self.found().await,
            };
            // Whatever `found` says: a node that was taken into a cluster founds none.
            let taken_in = self.peers.identity().adopted_id();
            if let Some(id) = taken_in.filter(|_| found.is_err() || !belonged) {
                tracing::info!(
                    "founded no cluster: another node has added this one to cluster {id}"
                );
                return;
            }
            let Err(obstacle) = found else {
                return self.warn_if_others_are_unlisted().await;
            };
            let (Obstacle::Waiting(what) | Obstacle::Refused(what)) = &obstacle;
            if *what != told {
                match &obstacle {
                    Obstacle::Waiting(what) => {
                        tracing::info!("the cluster is not founded yet: {what}")
                    }
                    Obstacle::Refused(what) => {
                        tracing::error!("founded no cluster: {what}")
                    }
                }
                told.clone_from(what);
            }
            let pause = match obstacle {
                Obstacle::Waiting(_) => RETRY_INTERVAL,
                Obstacle::Refused(_) => FAULT_RETRY_INTERVAL,
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Warns once the cluster has other members, and the configuration names none of them. If
    /// this node lost its directory it would ask nobody who knows the cluster, and could found
    /// another.
    async fn warn_if_others_are_unlisted(&self) {
        let own = self.peers.identity().node();
        let mut now = self.groups.at(0).raft().server_metrics();
        loop {
            let others: Vec<u64> = {
                let now = now.borrow_watched();
                let nodes = now.membership_config.nodes().map(|(node, _)| *node);
                nodes.filter(|node| *node != own).collect()
            };
            let is_any_listed = others.iter().any(|node| self.members.contains_key(node));
            if !others.is_empty() && !is_any_listed {
                break;
            }
            if now.changed().await.is_err() {
                return;
            }
        }
        tracing::warn!(
            "`members` in this node's file lists none of the other nodes of its cluster; remove \
             the key: if this node ever lost its data directory, it could found a second cluster \
             and acknowledge writes that this one never sees"
        );
    }

    async fn found(&self) -> Result<(), Obstacle> {
        let mut missing = Vec::new();
        for (number, group) in self.groups.all().iter().enumerate() {
            if !group.raft().is_initialized().await.map_err(core_obstacle)? {
                missing.push(number);
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        for (node, address) in self.others() {
            self.check_peer(node, address, &missing).await?;
        }
        let identity = Arc::clone(self.peers.identity());
        let id = state_machine::blocking(move || identity.generate_id()).await;
        let id = id.map_err(|error| {
            Obstacle::Refused(format!("the cluster id cannot be written: {error}"))
        })?;
        let Some(id) = id else {
            return Err(Obstacle::Waiting("another node is founding it".into()));
        };
        for (node, address) in self.others() {
            self.offer_id(node, address, &id).await?;
        }
        let members: BTreeMap<u64, BasicNode> = self
            .members
            .iter()
            .map(|(node, address)| (*node, BasicNode::new(address)))
            .collect();
        for number in missing {
            let raft = self.groups.all()[number].raft();
            match raft.initialize(members.clone()).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
                Err(error) => return Err(core_obstacle(error)),
            }
        }
        tracing::info!(cluster = self.peers.identity().cluster(), %id, "founded the cluster");
        Ok(())
    }

    fn others(&self) -> impl Iterator<Item = (u64, &str)> {
        let own = self.peers.identity().node();
        let others = self.members.iter().filter(move |(node, _)| **node != own);
        others.map(|(node, address)| (*node, address.as_str()))
    }

    /// Checks that a node is up, and free to be a first member.
    async fn check_peer(
        &self,
        node: u64,
        address: &str,
        missing: &[usize],
    ) -> Result<(), Obstacle> {
        let GreetReply {
            cluster_id,
            groups,
            founded,
            ..
        } = greet(&self.peers, Some(node), address)
            .await
            .map_err(|status| peer_obstacle(node, &status))?;
        let own = self.peers.identity().id().unwrap_or_default();
        let refused = |what: String| Err(Obstacle::Refused(what));
        if !cluster_id.is_empty() && cluster_id != own {
            return refused(format!(
                "node {node} at {address} already belongs to cluster {cluster_id}, so no new one \
                 is founded; to make this node a member of it, run `ferry cluster remove {}` if it \
                 was one before, then `ferry cluster add`",
                self.peers.identity().node()
            ));
        }
        if groups != self.groups.count().get() {
            return refused(format!(
                "node {node} at {address} has {groups} Raft groups and this one {}; configure the \
                 same number",
                self.groups.count()
            ));
        }
        let lost = |number: &&usize| founded.get(**number) == Some(&true);
        match missing.iter().find(lost) {
            Some(number) => refused(format!(
                "group {number} has members on node {node} but none on this one, which has lost \
                 its data; empty its directory, remove it from the cluster and add it again"
            )),
            None => Ok(()),
        }
    }

    /// Has a node adopt the cluster's id for good.
    async fn offer_id(&self, node: u64, address: &str, id: &str) -> Result<(), Obstacle> {
        let taken = join(&self.peers, Some(node), address, id, &[])
            .await
            .map_err(|status| peer_obstacle(node, &status))?;
        match taken == id {
            true => Ok(()),
            false => Err(Obstacle::Refused(format!(
                "node {node} at {address} was claimed for cluster {taken} by another founder; \
                 empty the data directories of the nodes that belong together, and start them \
                 again"
            ))),
        }
    }
}

fn claimed(own: u64, node: u64) -> Obstacle {
    Obstacle::Refused(format!(
        "node {node} takes this one for a member of its cluster, so this one has lost its data; \
         remove `members` from its file, and run `ferry cluster remove {own}`, then `ferry cluster \
         add`; to found a new cluster instead, stop the old nodes and restart this one"
    ))
}

fn peer_obstacle(node: u64, status: &Status) -> Obstacle {
    let what = format!("node {node}: {}", status.message());
    match status.code() {
        tonic::Code::FailedPrecondition => Obstacle::Refused(what),
        _ => Obstacle::Waiting(what),
    }
}

fn core_obstacle(error: impl ToString) -> Obstacle {
    Obstacle::Refused(format!(
        "this node's Raft group has stopped: {}",
        error.to_string()
    ))
}
