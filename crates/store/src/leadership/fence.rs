//! Keeps a node that is added to a group from acting on an earlier life of its number.
//!
//! openraft forbids reusing a node id, for two reasons. An empty node replays every old
//! membership, and stands for election in those that list it. And a node that missed the removal
//! still counts it as a voter, and would get the vote of a node that has forgotten everything.
//!
//! So `ferry cluster add` gives the node a *fence*: a committed log entry at which it was not a
//! member. Until its own log reaches that entry, the node behaves as if it already did. It stands
//! for no election, votes for no candidate that lacks the entry, and follows no earlier leader.
//! From then on Raft's own rules say the same. No node that could win an election is refused.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use ferry_layers::lock::lock;
use openraft::{Raft, async_runtime::watch::WatchReceiver as _};
use tonic::Status;

use crate::{
    disk::{RESTORE, codec, database},
    state_machine::{self, StateMachine},
    types::{LogId, Types, Vote},
};

/// The file in a group's directory: a checksummed log id, or empty for [`FenceAt::Unknown`].
const FILE: &str = "FENCE";

/// Where a group's fence stands. A greater value replaces a smaller one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FenceAt {
    /// The node is one of the group's first members.
    Nowhere,
    /// A node of protocol 2 or earlier added this one, and named no entry. The first commit index
    /// that a leader sends takes its place.
    Unknown,
    Entry(LogId),
}

impl FenceAt {
    /// Reads the fence of the group in the directory `home`. Blocks.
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

    /// Whether a log that ends at `last` has the fence behind it.
    pub(crate) fn is_passed_by(self, last: Option<LogId>) -> bool {
        match self {
            Self::Nowhere => true,
            Self::Unknown => false,
            Self::Entry(id) => last >= Some(id),
        }
    }
}

/// One group's fence. Clones are handles to the same one.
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
    /// Enforces a stored fence. `raft` must have been started with elections disabled, unless its
    /// log had passed the fence.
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

    /// Moves the fence durably to where `to` says, given where it is.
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

    /// Whether this node's log has passed the fence, so that its membership is of this life.
    pub(crate) fn is_passed(&self) -> bool {
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        self.at().is_passed_by(last)
    }

    /// The entry that this node's log has yet to reach.
    fn ahead(&self) -> Option<LogId> {
        match self.at() {
            FenceAt::Entry(id) if !self.is_passed() => Some(id),
            _ => None,
        }
    }

    /// Refuses a candidate whose log, which ends at `last`, lacks the fence.
    pub(crate) fn admit_candidate(&self, vote: &Vote, last: Option<LogId>) -> Result<(), Status> {
        match self.ahead() {
            Some(id) if last < Some(id) => Err(self.outdated(vote)),
            _ => Ok(()),
        }
    }

    /// Refuses a leader from before the fence. `committed` is the commit index that it sent.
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
