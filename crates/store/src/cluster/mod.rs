//! Runs a node of a cluster. This file implements the service that `ferry cluster` calls to show
//! the status, to add, promote or remove a node, and to transfer leadership.
//!
//! Any node can answer. A change is made separately in each Raft group, by that group's leader. A
//! request that failed halfway can be repeated: groups that already have the change are left alone.

mod founding;
mod identity_check;
mod member;
mod replicas;
mod server;

use std::collections::BTreeMap;

use ferry_base::proto::{
    cluster::{
        AddReply, AddRequest, Member as MemberStatus, PromoteReply, PromoteRequest, RemoveReply,
        RemoveRequest, StatusReply, StatusRequest, TransferReply, TransferRequest,
        cluster_server::Cluster,
    },
    raft::{Learner, change_request::Change},
};
use futures_util::future::join_all;
use tonic::{Request, Response, Status};

use crate::{
    group::{Group, Groups},
    leadership::ReadError,
    network::{Peers, greet, join, protocol},
    types::LogId,
};
#[cfg(test)]
pub(crate) use identity_check::IdentityCheck;
pub use member::{Member, MemberError, MemberSettings};
#[cfg(test)]
pub(crate) use server::RaftServer;

/// The gRPC service that `ferry cluster` calls.
#[derive(Clone, Debug)]
pub(crate) struct ClusterService {
    pub(super) peers: Peers,
    pub(super) groups: Groups,
}

impl ClusterService {
    /// Returns the id of this node's cluster. Fails if the node has none yet: it then knows no
    /// leader, even if the cluster has one.
    fn cluster_id(&self) -> Result<String, Status> {
        self.peers.identity().id().ok_or_else(|| {
            Status::failed_precondition(
                "this node belongs to no cluster yet; ask one that does, with --node",
            )
        })
    }

    async fn in_every_group(&self, change: Change) -> Result<(), Status> {
        let groups = self.groups.all().iter();
        let changes = groups.map(|group| group.change(change.clone()));
        join_all(changes).await.into_iter().collect()
    }

    /// Checks that every group has a leader backed by a majority, and waits until this node has
    /// applied all earlier changes. Returns one committed log entry for each group, which is at or
    /// after all of those changes.
    async fn ensure_leaders(&self) -> Result<Vec<LogId>, Status> {
        let asked = join_all(self.groups.all().iter().map(Group::committed)).await;
        let mut committed = Vec::new();
        for (group, asked) in asked.into_iter().enumerate() {
            let why = match asked {
                Ok(entry) => {
                    committed.push(entry);
                    continue;
                }
                Err(ReadError::NoLeader) => "it has no leader known to this node".to_owned(),
                Err(ReadError::Unconfirmed(why)) => why,
            };
            return Err(Status::unavailable(format!(
                "nothing was changed: Raft group {group} cannot change its members now: {why}; try \
                 again once a majority of its voters runs, or restore a backup if it is lost for good"
            )));
        }
        Ok(committed)
    }

    /// Returns whether `node` is a member of any group.
    fn is_member(&self, node: u64) -> bool {
        self.members().iter().any(|member| member.node == node)
    }

    /// Returns whether an unfinished addition of `node` can be completed: some group lacks the
    /// node, and all groups that have it know it by `address`.
    fn may_be_added(&self, node: u64, address: &str) -> bool {
        let groups = self.groups.all().iter();
        let known = groups.map(|group| {
            let mut members = group.members().into_iter();
            members.find(|member| member.node == node)
        });
        let known: Vec<_> = known.collect();
        known.iter().any(Option::is_none)
            && known.iter().flatten().all(|known| known.address == address)
    }

    /// Returns the members of all groups. A node is reported as a voter only if it is a voter in
    /// every group.
    fn members(&self) -> Vec<MemberStatus> {
        let groups = self.groups.all();
        let mut all: BTreeMap<u64, (MemberStatus, usize)> = BTreeMap::new();
        for member in groups.iter().flat_map(crate::group::Group::members) {
            let voter = usize::from(member.voter);
            let (_, votes) = all.entry(member.node).or_insert((member, 0));
            *votes += voter;
        }
        let all = all.into_values().map(|(member, votes)| MemberStatus {
            voter: votes == groups.len(),
            ..member
        });
        all.collect()
    }
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let identity = self.peers.identity();
        let groups = (0..).zip(self.groups.all());
        Ok(Response::new(StatusReply {
            node: identity.node(),
            cluster: identity.cluster().to_owned(),
            cluster_id: identity.id().unwrap_or_default(),
            groups: groups.map(|(number, group)| group.status(number)).collect(),
            members: self.members(),
        }))
    }

    async fn add(&self, request: Request<AddRequest>) -> Result<Response<AddReply>, Status> {
        let address = request.into_inner().address;
        let own = self.cluster_id()?;
        let found = greet(&self.peers, None, &address).await?;
        if !found.cluster_id.is_empty() && found.cluster_id != own {
            return Err(Status::failed_precondition(format!(
                "node {} at {address} belongs to cluster {}, and this is {own}; remove `members` \
                 from its file, or it may found a cluster of its own again, and start it with an \
                 empty data directory",
                found.node, found.cluster_id
            )));
        }
        if found.groups != self.groups.count().get() {
            return Err(Status::failed_precondition(format!(
                "node {} at {address} has {} Raft groups; must be {}, as in the cluster; set its \
                 groups to that",
                found.node,
                found.groups,
                self.groups.count()
            )));
        }
        let version = protocol::version_at(&self.peers, found.node, &address).await;
        // A node of an older protocol would ignore its fences (see `leadership/fence.rs`). That is
        // safe only if its number was never used before, which cannot be checked.
        if version < Some(protocol::VERSION) {
            return Err(Status::failed_precondition(format!(
                "node {} at {address} does not speak protocol {}, which this cluster uses; \
                 upgrade it first",
                found.node,
                protocol::VERSION
            )));
        }
        let fences = self.ensure_leaders().await?;
        // A node that already has the cluster's id is not new. It is accepted only to complete an
        // unfinished addition.
        let is_known = match found.cluster_id.is_empty() {
            true => self.is_member(found.node),
            false => !self.may_be_added(found.node, &address),
        };
        if is_known {
            return Err(Status::already_exists(format!(
                "node {} is a member of this cluster; if it lost its data, remove it first, else \
                 give the new node another number",
                found.node
            )));
        }
        // A fence must not be older than the node's removal. So refuse if any membership has
        // changed since the fences were read.
        let mut groups = self.groups.all().iter().zip(&fences);
        if groups.any(|(group, fence)| group.members_changed_after(fence)) {
            return Err(Status::unavailable(
                "nothing was changed: another membership change is in progress; try again",
            ));
        }
        // Do this only after all checks, since the node keeps the cluster's id permanently.
        let taken = join(&self.peers, Some(found.node), &address, &own, &fences).await?;
        if taken != own {
            return Err(Status::failed_precondition(format!(
                "node {} at {address} belongs to cluster {taken}, and this is {own}",
                found.node
            )));
        }
        let learner = Learner {
            node: found.node,
            address,
        };
        self.in_every_group(Change::Add(learner)).await?;
        Ok(Response::new(AddReply { node: found.node }))
    }

    async fn promote(
        &self,
        request: Request<PromoteRequest>,
    ) -> Result<Response<PromoteReply>, Status> {
        let node = request.into_inner().node;
        self.cluster_id()?;
        self.in_every_group(Change::Promote(node)).await?;
        Ok(Response::new(PromoteReply {}))
    }

    async fn remove(
        &self,
        request: Request<RemoveRequest>,
    ) -> Result<Response<RemoveReply>, Status> {
        let node = request.into_inner().node;
        self.cluster_id()?;
        self.ensure_leaders().await?;
        if !self.is_member(node) {
            return Err(Status::not_found(format!(
                "node {node} is not a member of this cluster"
            )));
        }
        self.in_every_group(Change::Remove(node)).await?;
        Ok(Response::new(RemoveReply {}))
    }

    async fn transfer(
        &self,
        request: Request<TransferRequest>,
    ) -> Result<Response<TransferReply>, Status> {
        let node = request.into_inner().node;
        self.cluster_id()?;
        self.in_every_group(Change::Transfer(node)).await?;
        Ok(Response::new(TransferReply {}))
    }
}
