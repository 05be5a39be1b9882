//! Reports and changes the members of a group, and transfers its leadership. The services in
//! `cluster/` use this.
//!
//! The group's leader makes each change, whichever node was asked. A change is a log entry, so it
//! is as durable as a write. A node is added as a learner, which does not count towards a majority,
//! and can be promoted to a voter only once it has caught up. So a group never waits for a new node
//! to load its state.

use std::{collections::BTreeSet, time::Duration};

use ferry_base::proto::{
    cluster::{GroupStatus, Member},
    raft::{Learner, change_request::Change},
};
use openraft::{
    BasicNode, ChangeMembers, Instant as _,
    async_runtime::watch::WatchReceiver as _,
    errors::{ClientWriteError, RaftError},
    metrics::RaftMetrics,
    type_config::alias::InstantOf,
};
use tonic::Status;

use super::Group;
use crate::{
    leadership::{
        CAUGHT_UP_ENTRIES, Leader, LeaderRoute, MemberRole, MembershipState, ReadError, end_term,
        has_caught_up, is_committed, is_responsive, lag, leads, transfer_targets,
    },
    metrics::role_name,
    types::{LogId, Types, stopped},
};

impl Group {
    /// Has the group's leader make `change`, whether that is this node or another.
    pub(crate) async fn change(&self, change: Change) -> Result<(), Status> {
        if let Err(error) = self.route()?.leader_watch().leader() {
            return Err(Status::unavailable(format!(
                "the Raft group {error}; try again once a majority of its voters runs"
            )));
        }
        match self.route()?.leader() {
            Leader::Local => self.change_here(change).await,
            Leader::Remote(node, address) => self.route()?.change(node, &address, change).await,
            Leader::Unknown => Err(Status::unavailable(
                "the Raft group has no leader that this node can reach; try again",
            )),
        }
    }

    /// Makes `change` as the group's leader. It runs in a task of its own, so that it finishes even
    /// if the caller leaves: a change of voters may take two log entries, and must not stop after
    /// the first.
    pub(crate) async fn change_here(&self, change: Change) -> Result<(), Status> {
        let group = self.clone();
        let made = tokio::spawn(async move { group.carry_out(change).await });
        made.await.unwrap_or_else(|error| Err(stopped(error)))
    }

    async fn carry_out(&self, change: Change) -> Result<(), Status> {
        // Make one change at a time. openraft lets the steps of concurrent changes interleave, so a
        // change could be checked against outdated members, or report a result that another change
        // has undone.
        let within = self.route()?.peers().request_timeout();
        let turn = tokio::time::timeout(within, self.0.changing.lock()).await;
        let _turn = turn.map_err(|_| in_progress())?;
        // openraft refuses membership changes until a new leader has committed a log entry of its
        // own.
        let is_established = |now: &RaftMetrics<Types>| {
            let committed_by = now.cluster_committed.map(|id| id.leader_id);
            !leads(now) || committed_by == Some(now.vote.leader_id)
        };
        if !self.shows(is_established).await? {
            return Err(Status::unavailable(
                "the new leader has committed nothing yet; try again",
            ));
        }
        match change {
            Change::Add(learner) => self.add(learner).await,
            Change::Promote(node) => self.promote(node).await,
            Change::Remove(node) => self.remove(node).await,
            Change::Transfer(node) => self.transfer(node).await,
        }
    }

    async fn add(&self, Learner { node, address }: Learner) -> Result<(), Status> {
        let membership = self.membership();
        if membership.is_joint {
            // Finish the half-done change of voters first. openraft would finish it as part of this
            // addition, but would keep the nodes that it should remove.
            self.change_members(ChangeMembers::ReplaceAllVoters(membership.voters))
                .await?;
        }
        match self.membership().role(node) {
            MemberRole::NonMember => {}
            MemberRole::Voter | MemberRole::Learner
                if self.address(node).as_ref() == Some(&address) =>
            {
                return Ok(());
            }
            _ => {
                return Err(Status::already_exists(format!(
                    "node {node} is a member of this cluster; if it lost its data, remove it first"
                )));
            }
        }
        let added = self
            .raft()
            .add_learner(node, BasicNode::new(address), false);
        added.await.map_err(write_error).map(|_| ())
    }

    async fn promote(&self, node: u64) -> Result<(), Status> {
        let membership = self.membership();
        let is_learning = match membership.role(node) {
            MemberRole::NonMember => return Err(not_a_member(node)),
            MemberRole::Voter if !membership.is_joint => return Ok(()),
            // An earlier promotion of this node stopped halfway, so only finish it.
            MemberRole::Voter => false,
            MemberRole::Learner | MemberRole::OutgoingVoter => true,
        };
        if is_learning {
            self.wait_until_nearly_caught_up(node).await?;
            self.has_snapshot(node).await?;
        }
        let voters = &membership.voters | &BTreeSet::from([node]);
        self.require_majority(&voters, &format!("node {node} cannot be promoted"))
            .await?;
        self.change_members(ChangeMembers::AddVoterIds(BTreeSet::from([node])))
            .await
    }

    async fn remove(&self, node: u64) -> Result<(), Status> {
        let nodes = BTreeSet::from([node]);
        let membership = self.membership();
        match membership.role(node) {
            MemberRole::Voter | MemberRole::OutgoingVoter => {
                let left = &membership.voters - &nodes;
                self.require_majority(&left, &format!("node {node} cannot be removed"))
                    .await?;
                if node == self.identity().node {
                    // Transfer leadership first, and let the new leader remove this node. A leader
                    // that removes itself leaves the group leaderless until the next election.
                    let offered = self.transfer_leadership().await;
                    if let Leader::Remote(leader, address) = self.route()?.leader() {
                        let change = Change::Remove(node);
                        return self.route()?.change(leader, &address, change).await;
                    }
                    if let Some(target) = offered {
                        self.end_term(target).await?;
                        return Err(Status::failed_precondition(format!(
                            "node {node} leads and cannot be removed: node {target} did not take \
                             over; check that it can reach node {node} at the address that `ferry \
                             cluster status` shows"
                        )));
                    }
                }
                self.change_members(ChangeMembers::RemoveVoters(nodes))
                    .await
            }
            MemberRole::Learner => self.change_members(ChangeMembers::RemoveNodes(nodes)).await,
            MemberRole::NonMember => Ok(()),
        }
    }

    async fn transfer(&self, node: u64) -> Result<(), Status> {
        if self.membership().role(node) != MemberRole::Voter {
            return Err(Status::failed_precondition(format!(
                "node {node} is not a voter of this cluster; promote it first"
            )));
        }
        let raft = self.raft();
        // From the start of a transfer, openraft accepts no writes until the next election is over.
        // So never start a transfer to this node itself, or to a node that does not answer.
        let is_here = |now: &RaftMetrics<Types>| leads(now) && now.id == node;
        if is_here(&raft.metrics().borrow_watched()) {
            return Ok(());
        }
        let within = self.route()?.leader_watch().timing().election_max;
        if self.first_to_answer(&[node], within).await.is_none() {
            return Err(Status::failed_precondition(format!(
                "node {node} was not heard from for {within:?}, so it would not take over; check \
                 `ferry cluster status`"
            )));
        }
        self.wait_until_nearly_caught_up(node).await?;
        let timeout = self.route()?.peers().request_timeout();
        match self.offer_leadership(node, timeout).await? {
            Some(leader) if leader == node => Ok(()),
            _ => {
                self.end_term(node).await?;
                Err(Status::deadline_exceeded(format!(
                    "node {node} did not become the leader within {timeout:?}; check `ferry \
                     cluster status`"
                )))
            }
        }
    }

    /// Sends a heartbeat, and returns the first of `nodes` to answer it or a later heartbeat.
    /// Returns `None` if none does so `within` that time. Earlier answers are ignored, since the
    /// node may just have stopped.
    async fn first_to_answer(&self, nodes: &[u64], within: Duration) -> Option<u64> {
        let asked = InstantOf::<Types>::now();
        let first = move |now: &RaftMetrics<Types>| {
            let mut nodes = nodes.iter().copied();
            nodes.find(|node| is_responsive(now, *node, asked.elapsed()))
        };
        self.raft().trigger().heartbeat().await.ok()?;
        let wait = self.raft().wait(Some(within));
        let heard = wait.metrics(|now| first(now).is_some(), "a target answers");
        first(&heard.await.ok()?)
    }

    /// Offers leadership to the voter `node` repeatedly, until another node leads. Returns the new
    /// leader, which may be a third node, or `None` after `timeout`.
    async fn offer_leadership(&self, node: u64, timeout: Duration) -> Result<Option<u64>, Status> {
        let again = self.route()?.leader_watch().timing().heartbeat * 2;
        let raft = self.raft();
        let offering = async {
            loop {
                // Repeat the offer, since a voter declines it while it still lacks a log entry.
                let offered = raft.trigger().transfer_leader(node).await;
                offered.map_err(stopped)?;
                let led = raft.wait(Some(again));
                let led = led.metrics(
                    |now| now.current_leader.is_some_and(|leader| leader != now.id),
                    "another leads",
                );
                if let Ok(now) = led.await {
                    return Ok(now.current_leader);
                }
            }
        };
        let given = tokio::time::timeout(timeout, offering).await;
        given.unwrap_or(Ok(None))
    }

    /// Ends this leader's term after `node` failed to take over, which forces an election. A leader
    /// that has begun a transfer accepts no writes and sends no heartbeats for the rest of its
    /// term.
    async fn end_term(&self, node: u64) -> Result<(), Status> {
        end_term(self.raft(), node).await.map_err(stopped)
    }

    /// Transfers leadership to another voter, if this node is the leader. If voters were offered it
    /// but none took over, returns the last of them.
    pub(crate) async fn transfer_leadership(&self) -> Option<u64> {
        let timing = self.leader_watch()?.timing();
        let mut targets =
            transfer_targets(&self.raft().metrics().borrow_watched(), timing.election_min)?;
        let mut offered = None;
        while !targets.is_empty()
            && let Some(target) = self.first_to_answer(&targets, timing.election_min).await
        {
            targets.retain(|other| *other != target);
            offered = Some(target);
            match self.offer_leadership(target, timing.election_max).await {
                Ok(Some(leader)) => {
                    tracing::info!(leader, "leadership is handed on");
                    return None;
                }
                Ok(None) => tracing::warn!(node = target, "leadership was not taken over"),
                Err(status) => {
                    tracing::warn!("{}", status.message());
                    return None;
                }
            }
        }
        tracing::warn!("leadership is not transferred: no other voter is reachable and caught up");
        offered
    }

    /// Waits, for at most `timeout`, until this node has applied all entries that its log holds at
    /// the time of the call. Callers that wrote through this node then have their answers, even if
    /// it is no longer the leader.
    pub(crate) async fn catch_up(&self, timeout: Duration) {
        let had = self.raft().metrics().borrow_watched().last_log_index;
        let wait = self.raft().wait(Some(timeout));
        let is_applied = |now: &RaftMetrics<Types>| {
            // The log may have become shorter, since a new leader replaces uncommitted entries.
            now.last_applied.map(|id| id.index) >= had.min(now.last_log_index)
        };
        // After a timeout, the outcome of the remaining writes stays unknown.
        wait.metrics(is_applied, "its log is applied").await.ok();
    }

    /// Waits until `node` lacks at most `CAUGHT_UP_ENTRIES` log entries. Fails after the request
    /// timeout.
    async fn wait_until_nearly_caught_up(&self, node: u64) -> Result<(), Status> {
        if self
            .shows(|now| lag(now, node) <= CAUGHT_UP_ENTRIES)
            .await?
        {
            return Ok(());
        }
        let lacks = lag(&self.raft().metrics().borrow_watched(), node);
        Err(Status::failed_precondition(format!(
            "node {node} still lacks {lacks} log entries: must be at most {CAUGHT_UP_ENTRIES}; \
             wait until `ferry cluster status` shows that it has caught up"
        )))
    }

    /// Waits until `node` has caught up and acknowledged at least one log entry. A node that is
    /// still waiting for a snapshot cannot do so, and as a voter it could block every write until
    /// then.
    async fn has_snapshot(&self, node: u64) -> Result<(), Status> {
        if self.shows(|now| has_caught_up(now, node)).await? {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "node {node} has not acknowledged any log entry yet: it is unreachable, or still \
             receiving a snapshot; try again when it is ready (GET /ready)"
        )))
    }

    /// Waits until the group's metrics satisfy `what`. Returns `false` after the request timeout.
    async fn shows(
        &self,
        what: impl Fn(&RaftMetrics<Types>) -> bool + Send,
    ) -> Result<bool, Status> {
        let within = self.route()?.peers().request_timeout();
        let wait = self.raft().wait(Some(within));
        Ok(wait.metrics(what, "a member caught up").await.is_ok())
    }

    /// Checks that a majority of `voters` is responsive and has caught up. Otherwise the group
    /// could commit nothing after the change, not even a change that reverts it. The error's
    /// message begins with `refused`.
    async fn require_majority(&self, voters: &BTreeSet<u64>, refused: &str) -> Result<(), Status> {
        let lately = self.route()?.leader_watch().timing().election_max;
        let answering = |now: &RaftMetrics<Types>| {
            let carries = |voter: &&u64| {
                **voter == now.id
                    || is_responsive(now, **voter, lately) && has_caught_up(now, **voter)
            };
            voters.iter().filter(carries).count()
        };
        // Wait, since a newly elected leader has not heard from all voters yet.
        let wait = self.raft().wait(Some(lately));
        let carried = wait.metrics(
            |now| 2 * answering(now) > voters.len(),
            "a majority answers",
        );
        if carried.await.is_ok() {
            return Ok(());
        }
        let answer = answering(&self.raft().metrics().borrow_watched());
        Err(Status::failed_precondition(format!(
            "{refused}: of the {} voters after that change only {answer} answer and have caught up, \
             which is not a majority; start the others, or wait for them, or remove them first",
            voters.len()
        )))
    }

    /// Applies `change` to the membership. A removed voter leaves the group, and does not become a
    /// learner.
    async fn change_members(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), Status> {
        // Wait until any earlier change is committed.
        let wait = self
            .raft()
            .wait(Some(self.route()?.peers().request_timeout()));
        let settled = wait.metrics(is_committed, "the members are settled");
        if settled.await.is_err() {
            return Err(in_progress());
        }
        let changed = self.raft().change_membership(change, false).await;
        changed.map_err(write_error).map(|_| ())
    }

    fn membership(&self) -> MembershipState {
        MembershipState::of(&self.raft().metrics().borrow_watched())
    }

    pub(crate) fn has_member(&self, node: u64) -> bool {
        self.address(node).is_some()
    }

    fn address(&self, node: u64) -> Option<String> {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        let member = now.membership_config.membership().get_node(&node);
        member.map(|at| at.addr.clone())
    }

    fn route(&self) -> Result<&LeaderRoute, Status> {
        self.leader_route().ok_or_else(|| {
            Status::failed_precondition("this group has one member, and no network to others")
        })
    }

    /// Waits until this node has applied everything that was committed before the call, and returns
    /// the id of the last such log entry.
    pub(crate) async fn committed(&self) -> Result<LogId, ReadError> {
        let route = self.leader_route().ok_or(ReadError::NoLeader)?;
        route.linearize().await
    }

    /// Returns whether this node's current membership comes from a later log entry than `entry`.
    pub(crate) fn members_changed_after(&self, entry: &LogId) -> bool {
        let metrics = self.raft().metrics();
        metrics.borrow_watched().membership_config.log_id().as_ref() > Some(entry)
    }

    /// Returns whether this node leads with a majority, but has not applied `entry`, which another
    /// leader committed. The node then leads a group that has split off from that leader's.
    pub(crate) fn leads_without(&self, entry: &LogId) -> bool {
        let node = self.identity().node;
        let leader = self.leader_watch().and_then(|watch| watch.leader().ok());
        let applied = self.state().position().applied;
        leader == Some(node)
            && entry.leader_id.node_id != node
            && applied.is_none_or(|id| id.index < entry.index || id < *entry)
    }

    /// Returns the log entry that a linearizable read must wait for. Fails unless this node is the
    /// leader, and a majority confirms that.
    pub(crate) async fn read_index(&self) -> Result<LogId, ReadError> {
        let route = self.leader_route().ok_or(ReadError::NoLeader)?;
        route.read_index(route.peers().request_timeout()).await
    }

    /// Returns the group's status as this node sees it.
    pub(crate) fn status(&self, group: u32) -> GroupStatus {
        // Call these two before borrowing the metrics, since they borrow the metrics too. A nested
        // borrow can deadlock: a writer waits for the first borrow, and the second waits for the
        // writer.
        let led_by = self.leader_watch().map(|watch| watch.leader().ok());
        let obstacle = self.obstacle().unwrap_or_default();
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        GroupStatus {
            group,
            role: role_name(now.state).to_owned(),
            term: now.current_term,
            leader: led_by.unwrap_or(now.current_leader),
            last_log_index: now.last_log_index.unwrap_or(0),
            committed_index: index(now.local_committed),
            applied_index: index(now.last_applied),
            snapshot_index: index(now.snapshot),
            fault: match &now.running_state {
                Ok(()) => String::new(),
                Err(fault) => fault.to_string(),
            },
            joint: MembershipState::of(&now).is_joint,
            obstacle,
        }
    }

    /// Returns the group's members as this node knows them.
    pub(crate) fn members(&self) -> Vec<Member> {
        let metrics = self.raft().metrics();
        let now = metrics.borrow_watched();
        let members = now.membership_config.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let members = members.nodes().map(|(node, at)| Member {
            node: *node,
            address: at.addr.clone(),
            voter: voters.contains(node),
        });
        members.collect()
    }
}

fn in_progress() -> Status {
    Status::failed_precondition(
        "another membership change is in progress and may still take effect; check `ferry cluster \
         status`",
    )
}

fn not_a_member(node: u64) -> Status {
    Status::not_found(format!(
        "node {node} is not a member of this cluster; add it first with `ferry cluster add`"
    ))
}

fn write_error(error: RaftError<Types, ClientWriteError<Types>>) -> Status {
    match error {
        RaftError::Fatal(fatal) => stopped(fatal),
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Status::unavailable(
            "the leader changed, or lost its majority, before the change was appended; try again",
        ),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => Status::unknown(
            "the leader changed after the change was appended; check `ferry cluster status`",
        ),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(why)) => {
            Status::failed_precondition(why.to_string())
        }
        RaftError::APIError(other) => Status::failed_precondition(other.to_string()),
    }
}
