//! The gRPC services of a node, served by tonic: for calls that come straight to its
//! groups, and for calls that are too rare to batch.
//!
//! Each family of records has a file: `sessions`, `subscriptions`, `offsets`,
//! `values`. It says what the family's writes consist of, and how it is read. `mqtt`
//! and `meta_service` are the two services that RobustMQ made of them, and `listing`
//! streams what is too much for one reply.
//!
//! Writes are checked first: what cannot be applied never reaches the log. Reads are
//! answered from what this node has applied, once that includes every write that was
//! acknowledged before. A caller that does not need that much says so with the
//! metadata `ferry-read: stale`. Reads get at the state in two places only:
//! `MetaService::view_of` and `MetaService::views`.
//!
//! Every record has a key that decides its Raft group. A write to several groups is
//! applied one group at a time; a read of everything asks all of them.

mod listing;
mod meta_service;
mod mqtt;
mod offsets;
mod sessions;
mod subscriptions;
mod values;
mod write;

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, io, ops::ControlFlow};

use ferry_base::command::{Applied, Command};
use futures_util::future::join_all;
use tokio::{sync::Semaphore, task};
use tonic::{Code, Request, Status};

use self::{
    listing::{Listing, Listings},
    write::Write,
};
use crate::{
    group::{Group, Groups, ReadConsistency, expired},
    state::View,
};

/// Most bytes of records in one unary reply: what gRPC clients accept by default,
/// less what the encoding adds.
const REPLY_MAX: usize = 3 << 20;
/// What a record counts at least: until the reply is encoded, its strings take about as much
/// memory, however short they are.
const RECORD_MIN: usize = 64;

/// How many reads may run at once, for all callers. What a read has found, up to a
/// whole reply, is in memory until its caller's connection has a turn, and is counted
/// only then.
const READS_MAX: usize = 64;
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// The services over a node's Raft groups.
#[derive(Clone)]
pub struct MetaService {
    groups: Groups,
    listings: Listings,
}

impl MetaService {
    /// Serves `groups`.
    #[must_use]
    pub fn new(groups: Groups) -> Self {
        Self {
            groups,
            listings: Listings::none(),
        }
    }

    /// The groups that it serves.
    pub const fn groups(&self) -> &Groups {
        &self.groups
    }

    /// A view of the group that this key decides, once it is as fresh as `consistency` asks
    /// for.
    async fn view_of(&self, consistency: ReadConsistency, key: &[&[u8]]) -> Result<View, Status> {
        let group = self.groups.of(key);
        consistency.wait_for(std::slice::from_ref(group)).await?;
        Ok(group.view())
    }

    /// Views of all groups, likewise.
    async fn views(&self, consistency: ReadConsistency) -> Result<Vec<View>, Status> {
        let groups = self.groups.all();
        consistency.wait_for(groups).await?;
        Ok(groups.iter().map(Group::view).collect())
    }

    /// Applies a write, one group at a time. Returns whether it took effect: it does
    /// not if it expects an offset that is not the stored one.
    async fn write<W: Write>(&self, request: Request<W>) -> Result<bool, Status> {
        let (metadata, _, request) = request.into_parts();
        let raws = write::checked(request)?;
        let is_whole = raws.iter().any(W::is_conditional);
        let mut parts = BTreeMap::<u32, Vec<W::Raw>>::new();
        for raw in raws {
            let group = self.groups.number_of(&W::key(&raw));
            parts.entry(group).or_default().push(raw);
        }
        if is_whole && parts.len() > 1 {
            return Err(Status::invalid_argument(format!(
                "{}: offsets with an expected offset must be saved all or none, but these are in \
                 {} Raft groups; send one call for each consumer group",
                W::BATCHED,
                parts.len()
            )));
        }
        let mut proposals = Vec::new();
        for (group, part) in parts {
            let entries = part.len();
            // A conditional write has an answer of its own, which sessions do not keep.
            let id = self.groups.at(group).write_id(metadata.as_ref());
            let header = Command::header_with(W::KIND, id.filter(|_| !is_whole).as_ref());
            let command = write::command(&header, &W::of(part))?;
            proposals.push(self.propose(group, command, entries));
        }
        together(join_all(proposals).await)
    }

    async fn propose(&self, group: u32, command: Command, entries: usize) -> Result<bool, Status> {
        let entries = u32::try_from(entries).unwrap_or(u32::MAX);
        let has_id = command.write_id().is_some();
        match self.groups.at(group).propose(command, entries).await {
            Ok(Applied::Done) => Ok(true),
            Ok(Applied::Conflict) if has_id => Err(expired()),
            Ok(Applied::Conflict) => Ok(false),
            Ok(Applied::Malformed) => Err(Status::internal(
                "the group could not parse the command; nothing was applied",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Streams what `each` shows of every group, no faster than the caller reads. The
    /// groups follow one another, each as of the moment at which its turn begins.
    async fn list<R, F>(&self, consistency: ReadConsistency, each: F) -> Result<Listing<R>, Status>
    where
        R: prost::Message + 'static,
        F: Fn(&View, &mut dyn FnMut(R) -> ControlFlow<()>) -> io::Result<u64> + Send + 'static,
    {
        let views = self.views(consistency).await?;
        self.listings.begin(views, each).await
    }
}

/// Runs `read` on a thread that may wait for the disk.
async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    let place = READS.acquire().await;
    let place = place.map_err(|error| Status::internal(error.to_string()))?;
    let (found, _place) = task::spawn_blocking(move || (read(), place))
        .await
        .map_err(|error| Status::internal(error.to_string()))?;
    found.map_err(|error| Status::unavailable(error.to_string()))
}

/// Makes one answer of the outcomes of all groups. UNAVAILABLE says that nothing was
/// applied, so it is given only if that is true of every part.
fn together(outcomes: Vec<Result<bool, Status>>) -> Result<bool, Status> {
    let parts = outcomes.len();
    let took_effect = outcomes.iter().all(|outcome| matches!(outcome, Ok(true)));
    let applied = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    let errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    let uncertain = errors.iter().find(|e| e.code() != Code::Unavailable);
    match uncertain.or(errors.first()) {
        None => Ok(took_effect),
        Some(error) if applied == 0 => Err(error.clone()),
        Some(error) => Err(Status::unknown(format!(
            "{applied} of the {parts} Raft groups that hold the entries applied their part, but \
             another failed: {}; retry only if applying them twice is harmless",
            error.message()
        ))),
    }
}

/// How many bytes a unary reply still has room for.
struct Room(usize);

impl Room {
    const fn new() -> Self {
        Self(REPLY_MAX)
    }

    /// Takes room for a record of this many bytes; `false` if it does not fit.
    fn take(&mut self, bytes: usize) -> bool {
        match self.0.checked_sub(bytes.max(RECORD_MIN)) {
            Some(left) => {
                self.0 = left;
                true
            }
            None => false,
        }
    }
}

/// The error for a request whose answer does not fit in a reply.
fn too_much(what: &str, remedy: &str) -> Status {
    Status::out_of_range(format!(
        "{what} are larger than {REPLY_MAX} bytes, the most that one reply may hold (each counts \
         as at least {RECORD_MIN}); {remedy}"
    ))
}
