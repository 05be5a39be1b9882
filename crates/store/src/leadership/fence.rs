//! Makes it safe to add a node under a number that an earlier member of the group had.
//! `cluster/server.rs` sets and checks the fence.
//!
//! openraft forbids reusing a node id, for two reasons. First, an empty node replays every old
//! membership, and stands for election in those that list its id. Second, a node that missed the
//! removal still counts that id as a voter, and could get the vote of a node that has forgotten
//! everything.
//!
//! So `ferry cluster add` gives the node a *fence*: a committed log entry at which the node was not
//! a member. Until its own log reaches that entry, the node starts no election, votes for no
//! candidate that lacks the entry, and follows no leader older than the entry's. After that, Raft's
//! own rules refuse such candidates and leaders. The fence never refuses a node that could win an
//! election.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use ferry_layers::internal::lock;
use openraft::{Raft, async_runtime::watch::WatchReceiver as _};
use tonic::Status;

use crate::{
    disk::{RESTORE, codec, database},
    state_machine::{self, StateMachine},
    types::{LogId, Types, Vote},
};

/// The fence's file in a group's directory. It holds a checksummed log id, or is empty for
/// [`FenceAt::Unknown`].
const FILE: &str = "FENCE";

/// The position of a group's fence. The variants are ordered so that `max` picks the later fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FenceAt {
    /// No fence: the node is one of the group's initial members.
    Nowhere,
    /// Stored by earlier releases, if the node that added this one sent no fence. The first commit
    /// index that a leader sends becomes the fence.
    Unknown,
    Entry(LogId),
}

impl FenceAt {
    /// Reads the fence of the group whose directory is `home`. Blocks the thread.
    pub(crate) fn read(home: &Path) -> io::Result<Self> {
        let path = home.join(FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Nowhere),
            Err(error) => Err(error),
            Ok(stored) if stored.is_empty() => Ok(Self::Unknown),
            Ok(stored) => codec::read_log_id(FILE.as_bytes(), &stored)
                .map(Self::Entry)
                .map_err(|_| {
                    database::invalid_data(format!("{} is damaged; {RESTORE}", path.display()))
                }),
        }
    }

    fn write(self, home: &Path) -> io::Result<()> {
        let path = home.join(FILE);
        match self {
            Self::Nowhere => fs::remove_file(path).and_then(|()| database::sync_directory(home)),
            Self::Unknown => database::write_atomically(&path, &[]),
            Self::Entry(id) => {
                database::write_atomically(&path, &codec::log_id(FILE.as_bytes(), &id))
            }
        }
    }

    /// Returns whether a log that ends at `last` has reached the fence.
    pub(crate) fn is_passed_by(self, last: Option<LogId>) -> bool {
        match self {
            Self::Nowhere => true,
            Self::Unknown => false,
            Self::Entry(id) => last >= Some(id),
        }
    }
}

/// One group's fence. Clones are handles to the same fence.
#[derive(Clone)]
pub(crate) struct Fence(Arc<Shared>);

struct Shared {
    raft: Raft<Types, StateMachine>,
    home: PathBuf,
    at: Mutex<FenceAt>,
    /// Held while the file is replaced.
    moving: tokio::sync::Mutex<()>,
}

impl Fence {
    /// Starts enforcing the stored fence `at`. Unless its log has already reached the fence, `raft`
    /// must have been started with elections disabled.
    pub(crate) fn start(raft: Raft<Types, StateMachine>, home: PathBuf, at: FenceAt) -> Self {
        let fence = Self(Arc::new(Shared {
            raft,
            home,
            at: Mutex::new(at),
            moving: tokio::sync::Mutex::default(),
        }));
        fence.enable_elections_after(at);
        fence
    }

    /// Moves the fence to the position that `to` computes from the current one, and stores it
    /// durably. If the fence moves, elections are disabled until the log has reached it.
    pub(crate) async fn shift(&self, to: impl FnOnce(FenceAt) -> FenceAt) -> Result<(), Status> {
        let _moving = self.0.moving.lock().await;
        let from = self.at();
        let at = to(from);
        if at == from {
            return Ok(());
        }
        let home = self.0.home.clone();
        let written = state_machine::blocking(move || at.write(&home)).await;
        written.map_err(|error| Status::internal(format!("{FILE} cannot be written: {error}")))?;
        let mut current = lock(&self.0.at);
        *current = at;
        self.0.raft.runtime_config().elect(false);
        self.enable_elections_after(at);
        Ok(())
    }

    fn enable_elections_after(&self, at: FenceAt) {
        let fence = self.clone();
        tokio::spawn(async move {
            let mut log = fence.0.raft.data_metrics();
            while !at.is_passed_by(log.borrow_watched().last_log) {
                if fence.at() != at || log.changed().await.is_err() {
                    return;
                }
            }
            let current = lock(&fence.0.at);
            if *current == at {
                fence.0.raft.runtime_config().elect(true);
            }
        });
    }

    fn at(&self) -> FenceAt {
        *lock(&self.0.at)
    }

    /// Returns whether this node's log has reached the fence. Until then, its membership may be an
    /// old one that lists an earlier node with the same number.
    pub(crate) fn is_passed(&self) -> bool {
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        self.at().is_passed_by(last)
    }

    /// Returns the fence's log entry, if it is known and this node's log has not reached it yet.
    fn ahead(&self) -> Option<LogId> {
        match self.at() {
            FenceAt::Entry(id) if !self.is_passed() => Some(id),
            _ => None,
        }
    }

    /// Refuses a candidate whose last log id, `last`, is older than the fence. Applies only while
    /// this node's log has not reached the fence either.
    pub(crate) fn admit_candidate(&self, vote: &Vote, last: Option<LogId>) -> Result<(), Status> {
        match self.ahead() {
            Some(id) if last < Some(id) => Err(self.outdated(vote)),
            _ => Ok(()),
        }
    }

    /// Refuses a leader that is older than the fence's log entry, while this node's log has not
    /// reached that entry. If the fence is unknown, the leader's commit index `committed` becomes
    /// the fence.
    pub(crate) async fn admit_leader(
        &self,
        vote: &Vote,
        committed: Option<LogId>,
    ) -> Result<(), Status> {
        if let (FenceAt::Unknown, Some(id)) = (self.at(), committed) {
            self.shift(|at| at.max(FenceAt::Entry(id))).await?;
        }
        match self.ahead() {
            Some(id) if vote.leader_id < id.leader_id => Err(self.outdated(vote)),
            _ => Ok(()),
        }
    }

    fn outdated(&self, vote: &Vote) -> Status {
        let (own, caller) = (self.0.raft.node_id(), vote.leader_id.node_id);
        Status::failed_precondition(format!(
            "node {own} was added after the last log entry that node {caller} has; if node \
             {caller} was removed, stop it, or add it again with `ferry cluster add`"
        ))
    }
}
