//! The store's Prometheus metrics: those of each Raft group, and those of the log and the disk,
//! which a node's groups share. `Groups::open` registers them once, and keeps their handles.

use std::{
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use ferry_base::telemetry::names;
use ferry_layers::internal::lock;
use openraft::ServerState;
use prometheus::{
    Gauge, Histogram, HistogramOpts, IntCounter, IntGauge, IntGaugeVec, Opts, PullingGauge,
    Registry, core::Collector, exponential_buckets,
};

use crate::disk::{Space, used_bytes};

const ROLES: [ServerState; 5] = [
    ServerState::Leader,
    ServerState::Follower,
    ServerState::Candidate,
    ServerState::Learner,
    ServerState::Shutdown,
];

/// Returns a role's name, as the metrics and `ferry cluster status` show it.
pub(crate) const fn role_name(role: ServerState) -> &'static str {
    match role {
        ServerState::Leader => "leader",
        ServerState::Follower => "follower",
        ServerState::Candidate => "candidate",
        ServerState::Learner => "learner",
        ServerState::Shutdown => "stopped",
    }
}

/// Registers the gauges of a data directory and its disk, which are measured at each scrape.
pub(crate) fn register_disk(registry: &Registry, data_dir: &Path) -> prometheus::Result<()> {
    let gauge = |name: &str, measure: fn(&Path) -> Option<u64>| {
        let path = data_dir.to_owned();
        let value = move || measure(&path).map_or(f64::NAN, |bytes| bytes as f64);
        let gauge = PullingGauge::new(name, names::help(name), Box::new(value))?;
        registry.register(Box::new(gauge))
    };
    gauge(names::DISK_USED, |path| Some(used_bytes(path)))?;
    gauge(names::DISK_FREE, |path| Some(Space::of(path).ok()?.free))?;
    gauge(names::DISK_SIZE, |path| Some(Space::of(path).ok()?.total))
}

/// The metrics that a node's log writer records. They have no `group` label, since one sync serves
/// all groups.
pub struct LogMetrics {
    pub(crate) sync_seconds: Histogram,
    pub(crate) proposals_per_sync: Histogram,
}

impl LogMetrics {
    /// Registers the metrics of a node's log.
    ///
    /// # Errors
    /// If the registry already has them.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let histogram = |name: &str, buckets| {
            let opts = HistogramOpts::new(name, names::help(name)).buckets(buckets);
            keep(registry, Histogram::with_opts(opts)?)
        };
        Ok(Self {
            sync_seconds: histogram(names::RAFT_LOG_SYNC_SECONDS, seconds()?)?,
            proposals_per_sync: histogram(
                names::RAFT_PROPOSALS_PER_SYNC,
                exponential_buckets(1.0, 2.0, 12)?,
            )?,
        })
    }
}

/// The metrics that one Raft group records.
pub struct RaftMetrics {
    pub(crate) write_requests: IntCounter,
    pub(crate) write_success: IntCounter,
    pub(crate) write_failures: IntCounter,
    pub(crate) write_seconds: Histogram,
    pub(crate) append_seconds: Histogram,
    pub(crate) apply_seconds: Histogram,
    has_leader: IntGauge,
    leader: Gauge,
    /// The last node that was seen to lead. It is kept while there is no leader.
    last_leader: Mutex<Option<u64>>,
    leader_changes: IntCounter,
    voters: IntGauge,
    learners: IntGauge,
    roles: [IntGauge; ROLES.len()],
    pub(crate) silent_members: IntGauge,
    /// Entries that were proposed although their caller had already left.
    pub(crate) ghosts: IntCounter,
    apply_lag: IntGauge,
    committed: AtomicU64,
    applied: AtomicU64,
}

impl RaftMetrics {
    /// Registers the metrics of `group`, whose number becomes their label.
    ///
    /// # Errors
    /// If the registry already has this group's metrics.
    pub fn register(registry: &Registry, group: u32) -> prometheus::Result<Self> {
        let label = group.to_string();
        let opts = |name: &str| Opts::new(name, names::help(name)).const_label("group", &label);
        let counter = |name| keep(registry, IntCounter::with_opts(opts(name))?);
        let gauge = |name| keep(registry, IntGauge::with_opts(opts(name))?);
        let histogram = |name| {
            let opts = HistogramOpts::from(opts(name)).buckets(seconds()?);
            keep(registry, Histogram::with_opts(opts)?)
        };
        let roles = keep(
            registry,
            IntGaugeVec::new(opts(names::RAFT_ROLE), &["role"])?,
        )?;
        Ok(Self {
            write_requests: counter(names::RAFT_WRITE_REQUESTS)?,
            write_success: counter(names::RAFT_WRITE_SUCCESS)?,
            write_failures: counter(names::RAFT_WRITE_FAILURES)?,
            write_seconds: histogram(names::RAFT_WRITE_SECONDS)?,
            append_seconds: histogram(names::RAFT_LOG_APPEND_SECONDS)?,
            apply_seconds: histogram(names::RAFT_APPLY_BATCH_SECONDS)?,
            has_leader: gauge(names::RAFT_HAS_LEADER)?,
            leader: keep(registry, Gauge::with_opts(opts(names::RAFT_LEADER))?)?,
            last_leader: Mutex::default(),
            leader_changes: counter(names::RAFT_LEADER_CHANGES)?,
            voters: gauge(names::RAFT_VOTERS)?,
            learners: gauge(names::RAFT_LEARNERS)?,
            roles: ROLES.map(|role| roles.with_label_values(&[role_name(role)])),
            silent_members: gauge(names::RAFT_SILENT_MEMBERS)?,
            apply_lag: gauge(names::RAFT_APPLY_LAG)?,
            ghosts: counter(names::RAFT_GHOSTS)?,
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
        })
    }

    /// Records this node's role, and the leader if one is backed by a majority.
    pub(crate) fn set_leadership(&self, role: ServerState, leader: Option<u64>) {
        self.has_leader.set(i64::from(leader.is_some()));
        self.leader.set(leader.unwrap_or(0) as f64);
        for (gauge, labelled) in self.roles.iter().zip(ROLES) {
            gauge.set(i64::from(labelled == role));
        }
        if let Some(leader) = leader {
            let before = lock(&self.last_leader).replace(leader);
            if before.is_some_and(|before| before != leader) {
                self.leader_changes.inc();
            }
        }
    }

    /// Records how many members the group has.
    pub(crate) fn set_members(&self, voters: usize, learners: usize) {
        self.voters.set(i64::try_from(voters).unwrap_or(i64::MAX));
        self.learners
            .set(i64::try_from(learners).unwrap_or(i64::MAX));
    }

    /// Records that log entries up to `index` are committed.
    pub(crate) fn committed(&self, index: u64) {
        self.committed.fetch_max(index, Ordering::Relaxed);
        self.update_lag();
    }

    /// Records that log entries up to `index` are applied.
    pub(crate) fn applied(&self, index: u64) {
        self.applied.fetch_max(index, Ordering::Relaxed);
        self.update_lag();
    }

    fn update_lag(&self) {
        let committed = self.committed.load(Ordering::Relaxed);
        let lag = committed.saturating_sub(self.applied.load(Ordering::Relaxed));
        self.apply_lag.set(i64::try_from(lag).unwrap_or(i64::MAX));
    }
}

/// Returns histogram buckets from 50 µs to 26 s, which cover everything from a sync on an idle
/// local disk to a stalled disk.
fn seconds() -> prometheus::Result<Vec<f64>> {
    exponential_buckets(50e-6, 2.0, 20)
}

fn keep<M: Collector + Clone + 'static>(registry: &Registry, metric: M) -> prometheus::Result<M> {
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_groups_share_one_registry_and_one_group_registers_once() {
        let registry = Registry::new();
        RaftMetrics::register(&registry, 0).unwrap();
        RaftMetrics::register(&registry, 1).unwrap();
        assert!(RaftMetrics::register(&registry, 0).is_err());
    }

    #[test]
    fn only_another_leader_is_a_change() {
        let metrics = RaftMetrics::register(&Registry::new(), 0).unwrap();
        let counts = [Some(1), None, Some(1), None, Some(2), Some(1)].map(|leader| {
            metrics.set_leadership(ServerState::Follower, leader);
            metrics.leader_changes.get()
        });
        assert_eq!(counts, [0, 0, 0, 0, 1, 2]);
    }

    #[test]
    fn the_lag_is_what_is_committed_and_not_yet_applied() {
        let metrics = RaftMetrics::register(&Registry::new(), 0).unwrap();
        metrics.committed(10);
        metrics.applied(4);
        assert_eq!(metrics.apply_lag.get(), 6);
        metrics.applied(10);
        metrics.applied(7);
        assert_eq!(metrics.apply_lag.get(), 0);
    }
}
