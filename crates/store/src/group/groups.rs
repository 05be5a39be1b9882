//! Opens and closes all Raft groups of a node, and finds the group that holds a key. The embedded
//! store and `cluster/member.rs` use [`Groups`].
//!
//! The groups share the data directory, the log database and its writer thread, so that one sync
//! serves all of them. Each has its own Raft core, state database and apply thread. A key's group
//! is a stable hash of the key ([`ferry_wire::group_of`]) over the number of groups, which
//! never changes.

mod pipelines;

use std::{
    io,
    num::NonZeroU32,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
};

use ferry_base::{store_settings::GROUPS_MAX, telemetry::CertificateExpiry};
use ferry_layers::internal::lock;
use ferry_wire as wire;
use futures_util::future::{join_all, select_all};
use openraft::async_runtime::watch::WatchReceiver as _;
use prometheus::Registry;

use super::{
    Group,
    directory::{Directory, DirectoryError, Identity},
    settings::{GroupSettings, OpenError},
};
use crate::{
    log::LogDatabase,
    metrics::{LogMetrics, RaftMetrics, register_disk},
    network::{PeerIdentity, Peers},
    state_machine,
};

/// The open Raft groups of a node. Clones are handles to the same groups.
#[derive(Clone, Debug)]
pub struct Groups(Arc<[Group]>);

impl Groups {
    /// Opens every group in the data directory, creating the groups if it is new. On a standalone
    /// node, returns once the node leads every group and has applied all that their logs held.
    ///
    /// # Errors
    /// If the directory is in use, unusable, damaged or another node's. The message is a single
    /// line.
    pub async fn open(settings: GroupSettings, registry: &Registry) -> Result<Self, OpenError> {
        let path = settings.data_dir.clone();
        let opened = Self::launch(settings, registry).await;
        opened.map_err(|error| error.or_full_disk(path))
    }

    async fn launch(settings: GroupSettings, registry: &Registry) -> Result<Self, OpenError> {
        let groups = settings.identity.groups;
        if groups == 0 || groups > GROUPS_MAX {
            return Err(OpenError::Groups { groups });
        }
        let log_metrics = LogMetrics::register(registry)?;
        register_disk(registry, &settings.data_dir)?;
        let metrics = (0..groups)
            .map(|group| RaftMetrics::register(registry, group))
            .collect::<prometheus::Result<Vec<_>>>()?;
        if let Some(tls) = settings.peers.as_ref().and_then(Peers::tls) {
            // One certificate serves for both outgoing and incoming peer connections.
            CertificateExpiry::register(registry, move || tls.expiry().into_iter().collect())?;
        }
        let settings = Arc::new(settings);
        let opening = Arc::clone(&settings);
        let storage =
            state_machine::blocking(move || Ok(SharedStorage::open(&opening, log_metrics)))
                .await
                .map_err(|source| settings.store_error(source))??;
        let launches = (0..).zip(metrics).map(|(group, metrics)| {
            let (settings, storage) = (Arc::clone(&settings), Arc::clone(&storage));
            Group::launch(group, settings, storage, metrics)
        });
        let (mut open, mut fault) = (Vec::new(), None);
        for launched in join_all(launches).await {
            match launched {
                Ok(group) => open.push(group),
                Err(error) => fault = fault.or(Some(error)),
            }
        }
        let groups = Self(open.into());
        if fault.is_none() {
            // No caller has the groups yet, so the directory is marked complete before any write
            // can be acknowledged.
            let laid_out = state_machine::blocking(move || Ok(storage.mark_complete())).await;
            let laid_out = laid_out.map_err(|source| settings.store_error(source));
            fault = laid_out.and_then(|done| Ok(done?)).err();
        }
        if let Some(fault) = fault {
            // Ignore an error from the shutdown, which would only hide the original one.
            groups.shutdown().await.ok();
            return Err(fault);
        }
        Ok(groups)
    }

    #[cfg(test)]
    pub(crate) fn of_one(group: Group) -> Self {
        Self([group].into())
    }

    /// Returns the number of groups.
    ///
    /// # Panics
    /// Never, since there is always at least one group.
    #[must_use]
    pub fn count(&self) -> NonZeroU32 {
        let count = u32::try_from(self.0.len()).ok().and_then(NonZeroU32::new);
        count.expect("1..=GROUPS_MAX were opened")
    }

    /// Returns all groups, in the order of their numbers.
    #[must_use]
    pub fn all(&self) -> &[Group] {
        &self.0
    }

    /// Returns the group with this `number`, counted from 0.
    ///
    /// # Panics
    /// If there is no such group.
    #[must_use]
    pub fn at(&self, number: u32) -> &Group {
        &self.0[number as usize]
    }

    /// Returns the group that holds the records with this `key`: the fields that determine a
    /// record's group, in order.
    #[must_use]
    pub fn of(&self, key: &[&[u8]]) -> &Group {
        self.at(self.number_of(key))
    }

    /// Returns the number of the group that holds the records with this `key`.
    #[must_use]
    pub fn number_of(&self, key: &[&[u8]]) -> u32 {
        wire::group_of(key.iter().copied(), self.count())
    }

    /// Returns whether every group accepts writes.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(Group::is_ready)
    }

    /// Waits until one of the groups stops permanently, and returns the reason, such as a full disk
    /// or a failed write to the log. The process should then exit, since the group cannot recover.
    pub async fn stopped(&self) -> String {
        let groups = self.0.iter().map(|group| Box::pin(stops(group)));
        select_all(groups).await.0
    }

    /// Returns the number of proposals submitted to the Raft cores since the groups were opened.
    #[must_use]
    pub fn proposals(&self) -> u64 {
        self.0.iter().map(Group::proposals).sum()
    }

    /// Returns how many entries were proposed after their caller had left, since the groups were
    /// opened.
    #[must_use]
    pub fn ghosts(&self) -> u64 {
        self.0.iter().map(Group::ghosts).sum()
    }

    /// Stops the groups, makes their state durable and closes the data directory, so that it can be
    /// reopened at once. A second call does nothing.
    ///
    /// # Errors
    /// If a state cannot be flushed or a database stays in use. Even then no acknowledged write is
    /// lost, since the log has it.
    pub async fn shutdown(&self) -> io::Result<()> {
        let closed = join_all(self.0.iter().map(Group::shutdown)).await;
        closed.into_iter().collect()
    }
}

/// Waits until the Raft core of `group` has stopped, and returns the reason.
async fn stops(group: &Group) -> String {
    // Watch the server metrics, whose channel closes when the core stops. They are sent only when
    // they change, whereas the full metrics are sent on every iteration of the core's loop.
    let mut changes = group.raft().server_metrics();
    while changes.changed().await.is_ok() {}
    match &group.raft().metrics().borrow_watched().running_state {
        Err(fault) => fault.to_string(),
        Ok(()) => "its core ended".to_owned(),
    }
}

impl Group {
    /// Stops the Raft core if it is still running, and waits until it has stopped.
    pub(crate) async fn end_core(&self) {
        let raft = self.raft().clone();
        // Wait in a separate task, so that a panic in openraft's shutdown cannot keep the caller
        // from closing the group.
        tokio::spawn(async move { raft.shutdown().await })
            .await
            .ok();
    }
}

/// Fails if the data directory belongs to a node of a cluster. Opened as a standalone node, it
/// would wait for ever to be elected, which takes the other nodes' votes.
fn check_standalone(settings: &GroupSettings) -> Result<(), OpenError> {
    let Identity { cluster, node, .. } = &settings.identity;
    let peer_identity = PeerIdentity::open(&settings.data_dir, cluster, *node);
    let peer_identity = peer_identity.map_err(|source| settings.store_error(source))?;
    peer_identity.id().map_or(Ok(()), |_| {
        Err(OpenError::Member {
            path: settings.data_dir.clone(),
            node: *node,
            cluster: cluster.clone(),
        })
    })
}

/// The data directory and the log database, which all groups of a node share.
pub(crate) struct SharedStorage {
    pub(super) log: Arc<LogDatabase>,
    /// How many groups have not been shut down yet.
    left: AtomicU32,
    directory: Mutex<Option<Directory>>,
}

impl SharedStorage {
    /// Locks the data directory and opens the log database. Blocks the thread.
    fn open(settings: &GroupSettings, metrics: LogMetrics) -> Result<Arc<Self>, OpenError> {
        let directory = Directory::open(&settings.data_dir, &settings.identity)?;
        if settings.peers.is_none() {
            check_standalone(settings)?;
        }
        let log = LogDatabase::open(&directory.log(), settings.log_buffer_bytes(), metrics)
            .map_err(|source| settings.store_error(source))?;
        if let Err(fault) = directory.sync_log_name() {
            log.close().map_err(|source| settings.store_error(source))?;
            return Err(fault.into());
        }
        Ok(Arc::new(Self {
            log,
            left: AtomicU32::new(settings.identity.groups),
            directory: Mutex::new(Some(directory)),
        }))
    }

    /// Records that the directory is complete. Call this once all groups are open. Blocks the
    /// thread.
    fn mark_complete(&self) -> Result<(), DirectoryError> {
        let mut directory = lock(&self.directory);
        directory.as_mut().map_or(Ok(()), Directory::mark_complete)
    }

    /// Records that one group has shut down or failed to start. The last call closes the log and
    /// unlocks the directory. Blocks the thread.
    pub(super) fn release(&self) -> io::Result<()> {
        if self.left.fetch_sub(1, Ordering::AcqRel) > 1 {
            return Ok(());
        }
        let closed = self.log.close();
        let mut directory = lock(&self.directory);
        drop(directory.take());
        closed
    }
}
