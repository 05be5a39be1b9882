//! All Raft groups of a node: opened together, closed together, chosen by key.
//!
//! They share the data directory, the log database and its writer thread, so that one
//! sync serves all of them. Each has its own core, state database and apply thread. A
//! key's group is a stable hash of the key ([`ferry_layers::wire::group_of`]) over the number
//! of groups, which never changes.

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
use ferry_layers::{lock::lock, wire};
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

/// The open groups of a node. Clones are handles to the same ones.
#[derive(Clone, Debug)]
pub struct Groups(Arc<[Group]>);

impl Groups {
    /// Opens every group in the settings' directory, or begins them there. On a
    /// standalone node, returns when the node leads every group and has applied
    /// everything that was in their logs.
    ///
    /// # Errors
    /// One clear line: the directory is in use, unusable or another node's, or its
    /// content is damaged.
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
            // Its peers are shown the same certificate when they call.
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
            // This comes before anything can be acknowledged: nobody has the groups yet.
            let laid_out = state_machine::blocking(move || Ok(storage.mark_complete())).await;
            let laid_out = laid_out.map_err(|source| settings.store_error(source));
            fault = laid_out.and_then(|done| Ok(done?)).err();
        }
        if let Some(fault) = fault {
            // The first fault is the one to report; a group that does not close either
            // would only hide it.
            groups.shutdown().await.ok();
            return Err(fault);
        }
        Ok(groups)
    }

    #[cfg(test)]
    pub(crate) fn of_one(group: Group) -> Self {
        Self([group].into())
    }

    /// How many groups there are.
    ///
    /// # Panics
    /// Never: without a group there are no `Groups`.
    #[must_use]
    pub fn count(&self) -> NonZeroU32 {
        let count = u32::try_from(self.0.len()).ok().and_then(NonZeroU32::new);
        count.expect("1..=GROUPS_MAX were opened")
    }

    /// All of them, in order.
    #[must_use]
    pub fn all(&self) -> &[Group] {
        &self.0
    }

    /// The group with this number, counted from 0.
    ///
    /// # Panics
    /// If there are not that many.
    #[must_use]
    pub fn at(&self, number: u32) -> &Group {
        &self.0[number as usize]
    }

    /// The group that holds the records with this key, which is made of the deciding
    /// fields in order.
    #[must_use]
    pub fn of(&self, key: &[&[u8]]) -> &Group {
        self.at(self.number_of(key))
    }

    /// The number of the group that holds the records with this key.
    #[must_use]
    pub fn number_of(&self, key: &[&[u8]]) -> u32 {
        wire::group_of(key.iter().copied(), self.count())
    }

    /// Whether every group takes writes.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(Group::is_ready)
    }

    /// Waits until one of the groups stops for good, and returns the reason. A group
    /// does so when its disk is full, for example, or its log cannot be written. A
    /// process with a stopped group serves nobody and is in the way: it should end.
    pub async fn stopped(&self) -> String {
        let groups = self.0.iter().map(|group| Box::pin(stops(group)));
        select_all(groups).await.0
    }

    /// Proposals handed to the cores since the groups were opened.
    #[must_use]
    pub fn proposals(&self) -> u64 {
        self.0.iter().map(Group::proposals).sum()
    }

    /// Entries that were proposed although their caller had already left, since the
    /// groups were opened.
    #[must_use]
    pub fn ghosts(&self) -> u64 {
        self.0.iter().map(Group::ghosts).sum()
    }

    /// Stops the groups, makes their state durable and closes their directory,
    /// so that it can be opened again at once. A second call does nothing.
    ///
    /// # Errors
    /// If a state cannot be flushed or a database stays in use; nothing that
    /// was acknowledged is lost even then, since the log has it.
    pub async fn shutdown(&self) -> io::Result<()> {
        let closed = join_all(self.0.iter().map(Group::shutdown)).await;
        closed.into_iter().collect()
    }
}

async fn stops(group: &Group) -> String {
    // These metrics are updated only when they change, the others at every turn of the
    // core. They end with the core.
    let mut changes = group.raft().server_metrics();
    while changes.changed().await.is_ok() {}
    match &group.raft().metrics().borrow_watched().running_state {
        Err(fault) => fault.to_string(),
        Ok(()) => "its core ended".to_owned(),
    }
}

impl Group {
    /// Ends the core, if it still runs, and waits until it has ended.
    pub(crate) async fn end_core(&self) {
        let raft = self.raft().clone();
        // openraft panics here if somebody else's wait for this was cut off before. The core has
        // ended by then, and in a task of its own the panic ends nothing else.
        tokio::spawn(async move { raft.shutdown().await })
            .await
            .ok();
    }
}

/// Refuses the directory of a cluster's node if the settings name no peers: alone the
/// node would wait for a leadership that only the others can give.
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

/// What the groups of a node share on disk.
pub(crate) struct SharedStorage {
    pub(super) log: Arc<LogDatabase>,
    /// How many groups have not been shut down yet.
    left: AtomicU32,
    directory: Mutex<Option<Directory>>,
}

impl SharedStorage {
    /// Blocks.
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

    /// To be called when all groups are open: records that the directory is complete.
    /// Blocks.
    fn mark_complete(&self) -> Result<(), DirectoryError> {
        let mut directory = lock(&self.directory);
        directory.as_mut().map_or(Ok(()), Directory::mark_complete)
    }

    /// To be called when a group is shut down. The last one closes the log. Blocks.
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
