//! A backup: what all groups of a node hold, in one file.
//!
//! ```text
//! "FERRYBK1"   format
//! block        the head: whose it is, and how many groups, as JSON
//! …            each group: its position and its records, in the format of `blocks`
//! ```
//! A group is saved from a checkpoint, which is made of hard links to the files of
//! its state database. So writes go on meanwhile, nothing of the running database
//! is held, and a slow reader costs only disk space. First every group catches up
//! with the writes acknowledged so far, then all checkpoints are made, and only
//! then is the first one read. The backup therefore has every write that was
//! acknowledged before the save.
//!
//! A backup is restored as the beginning of something new: with the saved
//! records, but with a new log, and with the node that restores it as the only
//! member. Otherwise the nodes of the old cluster could go on with a log that the
//! restored node does not know.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, BufWriter, Write},
    path::{Path, PathBuf},
};

use ferry_base::store_settings::GROUPS_MAX;
use openraft::{BasicNode, Membership, impls::leader_id_adv::LeaderId};
use prometheus::Registry;
use rocksdb::DB;
use serde::{Deserialize, Serialize};

use super::{
    directory::{Directory, DirectoryError, Identity, group_home},
    groups::Groups,
    settings::{GroupSettings, OpenError},
};
use crate::{
    disk::{ChownOnDrop, FileOwner, database, keys},
    leadership::ReadError,
    network::PeerIdentity,
    snapshot::{BLOCK_BYTES, Blocks, FileLabel, blocks},
    state::{self, Position, StateStore},
    state_machine,
    types::{LogId, StoredMembership},
};

const MAGIC: [u8; 8] = *b"FERRYBK1";

/// Where a backup comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The version of ferry that saved it.
    pub ferry: String,
    /// The cluster and the node that it was saved from, and the number of groups.
    #[serde(flatten)]
    pub identity: Identity,
}

/// What a backup holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Contents {
    /// Where it comes from.
    pub origin: Origin,
    /// The number of records in each group: sessions, subscriptions, offsets and
    /// values together.
    pub records: Vec<u64>,
}

/// Which moment a backup captures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After every write that any node acknowledged before now.
    Now,
    /// What this node has applied, even if other nodes have more: to save what is
    /// left when no majority runs any more.
    Stale,
}

/// Why nothing was saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The node could not catch up with the writes acknowledged before now.
    #[error(
        "group {group}: cannot determine the last acknowledged write: {source}; to save what this \
         node has applied, ask for a stale backup"
    )]
    Unordered {
        /// The group.
        group: u32,
        /// Why.
        source: ReadError,
    },
    /// There is nothing to save.
    #[error("data directory {path}: has never held any data; name the directory that ferry uses")]
    Empty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to a node of a cluster, whose other nodes may know
    /// of more writes.
    #[error(
        "data directory {path}: it belongs to node {node} of cluster {cluster:?}, and a single \
         node cannot determine what the cluster acknowledged; save from a running node by its \
         admin address (if there is no majority any more, start this node alone and ask for a \
         stale backup)"
    )]
    Member {
        /// The directory.
        path: PathBuf,
        /// The node's number.
        node: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// Its groups do not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Reading or writing failed.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The directory cannot be restored into.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The backup has another number of groups than was asked for.
    #[error(
        "backup {path}: it has {found} groups, but groups: {expected} is configured; that number \
         decides which group holds a key: set groups to {found}"
    )]
    Groups {
        /// The backup.
        path: PathBuf,
        /// How many it has.
        found: u32,
        /// How many were asked for.
        expected: u32,
    },
    /// The backup is damaged, or reading or writing failed.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// The node that a restored directory will belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreTarget {
    /// Its cluster, its number, and its number of groups.
    pub identity: Identity,
    /// The address at which its peers will call it; `None` for a standalone node.
    pub peer: Option<String>,
}

impl Groups {
    /// Saves what all groups hold to `out`, while they go on serving.
    ///
    /// # Errors
    /// If the moment cannot be reached, or if reading a disk or writing to `out`
    /// fails.
    pub async fn save(
        &self,
        moment: Moment,
        out: impl Write + Send + 'static,
    ) -> Result<Contents, SaveError> {
        if moment == Moment::Now {
            for (group, open) in (0..).zip(self.all()) {
                let level = open.linearize().await;
                level.map_err(|source| SaveError::Unordered { group, source })?;
            }
        }
        let groups = self.clone();
        Ok(state_machine::blocking(move || write(&groups, out)).await?)
    }
}

fn write(groups: &Groups, out: impl Write) -> io::Result<Contents> {
    let origin = Origin {
        ferry: env!("CARGO_PKG_VERSION").to_owned(),
        identity: groups.at(0).identity().clone(),
    };
    let checkpoints = groups.all().iter().map(|group| group.state().checkpoint());
    let checkpoints = checkpoints.collect::<io::Result<Vec<_>>>()?;
    let mut out = BufWriter::with_capacity(BLOCK_BYTES, out);
    out.write_all(&MAGIC)?;
    blocks::write_head(&mut out, &origin)?;
    let mut records = Vec::new();
    for checkpoint in &checkpoints {
        let db = state::open_checkpoint(&checkpoint.0)?;
        let moment = db.snapshot();
        blocks::write_position(&mut out, &Position::read(&db, &moment)?)?;
        let tables = &[keys::SESSIONS][..]..keys::HORIZON;
        let count = blocks::write_records(&mut out, &db, &moment, tables)?;
        blocks::write_end(&mut out, count)?;
        records.push(count);
    }
    out.flush()?;
    Ok(Contents { origin, records })
}

/// Saves the data directory of a standalone node that is not running. Its groups
/// are opened as the node would open them, and closed again. What that creates in
/// the directory is then given to the directory's owner.
///
/// # Errors
/// If there is no data, the directory is in use or belongs to a node of a
/// cluster, or reading or writing fails.
pub async fn save_stopped(
    data_dir: &Path,
    out: impl Write + Send + 'static,
) -> Result<Contents, SaveError> {
    let path = || data_dir.to_owned();
    let identity = Identity::of(data_dir).map_err(OpenError::from)?;
    let identity = identity.ok_or_else(|| SaveError::Empty { path: path() })?;
    let Identity { cluster, node, .. } = &identity;
    if PeerIdentity::open(data_dir, cluster, *node)?.id().is_some() {
        return Err(SaveError::Member {
            path: path(),
            node: *node,
            cluster: cluster.clone(),
        });
    }
    let mut settings = GroupSettings::new(data_dir);
    settings.identity = identity;
    let groups = Groups::open(settings, &Registry::new()).await?;
    // A save that is interrupted leaves its checkpoints behind. The next start removes them,
    // which only their owner may do.
    let _owner = FileOwner::of(data_dir).map(ChownOnDrop);
    let saved = groups.save(Moment::Now, out).await;
    groups.shutdown().await?;
    saved
}

/// Reads a backup from beginning to end, and returns what it holds. Blocks.
///
/// # Errors
/// If it cannot be read, or if anything in it is not as it was saved.
pub fn read(path: &Path) -> io::Result<Contents> {
    let (mut blocks, origin) = open(path)?;
    let mut records = Vec::new();
    for _ in 0..origin.identity.groups {
        blocks.position()?;
        records.push(blocks.records(|_| Ok(()))?);
    }
    blocks.end()?;
    Ok(Contents { origin, records })
}

/// Lays out a data directory at `into` with what a backup holds, for `target`,
/// which becomes the only member of its groups; their log begins anew. Blocks.
///
/// The backup is read to its end before anything is made, and the directory
/// counts only once it is complete. Its files are given to the owner of `into`,
/// or of the nearest directory above it that existed before.
///
/// # Errors
/// One clear line: the backup is damaged or has another number of groups, or the
/// directory is not empty.
pub fn restore(from: &Path, into: &Path, target: &RestoreTarget) -> Result<Contents, RestoreError> {
    let contents = read(from)?;
    let (found, expected) = (contents.origin.identity.groups, target.identity.groups);
    if found != expected {
        return Err(RestoreError::Groups {
            path: from.to_owned(),
            found,
            expected,
        });
    }
    let owner = FileOwner::of(into);
    let vacant = Directory::vacant(into)?;
    let (mut blocks, _) = open(from)?;
    for group in 0..found {
        blocks.position()?;
        let home = group_home(into, group);
        let state = StateStore::open(&home)?;
        let load = |db: &DB| blocks.load(db, &state.is_closing);
        state.begin(&first_position(target), load)?;
        state.database.close()?;
        database::sync_directory(&home)?;
    }
    if target.peer.is_some() {
        let Identity { cluster, node, .. } = &target.identity;
        PeerIdentity::open(into, cluster, *node)?.generate_id()?;
    }
    vacant.mark_complete(&target.identity)?;
    if let Some(owner) = owner {
        owner.chown();
    }
    Ok(contents)
}

/// The position at which a restored group begins: as if its only member had
/// founded the group and applied nothing else.
fn first_position(target: &RestoreTarget) -> Position {
    let node = target.identity.node;
    let leader = LeaderId {
        term: 0,
        node_id: node,
    };
    let begin = LogId::new(leader, 0);
    let address = target.peer.clone().unwrap_or_default();
    let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
    let members = Membership::new(vec![BTreeSet::from([node])], nodes);
    let members = members.expect("its one voter is among its nodes");
    Position {
        applied: Some(begin),
        membership: StoredMembership::new(Some(begin), members),
    }
}

fn open(path: &Path) -> io::Result<(Blocks<'_, BufReader<File>>, Origin)> {
    let file = File::open(path);
    let file = file.map_err(|error| {
        let told = format!("backup {}: it cannot be opened: {error}", path.display());
        io::Error::new(error.kind(), told)
    })?;
    let label = FileLabel {
        what: "backup",
        path,
        remedy: "restore another one",
    };
    let file = BufReader::with_capacity(BLOCK_BYTES, file);
    let mut blocks = Blocks::begin(label, file, MAGIC)?;
    let origin: Origin = blocks.head()?;
    match origin.identity.groups {
        1..=GROUPS_MAX => Ok((blocks, origin)),
        groups => Err(label.corrupt(&format!(
            "it has {groups} groups: must be 1 to {GROUPS_MAX}"
        ))),
    }
}
