//! The store's gRPC services, served by tonic. They handle the calls that ferry does not batch:
//! those that go directly to a node's groups, and those that are too rare to batch.
//!
//! Each *family* of records has a module that defines its writes and reads: `sessions`,
//! `subscriptions`, `offsets` and `values`. `mqtt` and `meta_service` implement RobustMQ's two
//! services on top of them, and `listing` streams results that are too large for one reply.
//!
//! Writes are validated first, so that an invalid one never reaches the log. Reads are answered
//! from this node's state, once that includes every write that was acknowledged before the read. A
//! caller can skip this wait with the metadata `ferry-read: stale`. Reads access the state only
//! through `MetaService::view_of` and `MetaService::views`.
//!
//! Every record has a key that determines its Raft group. A write that spans several groups is
//! proposed to each of them separately, so it is not atomic. A read of a whole table reads all
//! groups.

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

/// The most bytes of records in one unary reply: the 4 MiB that gRPC clients accept by default,
/// less a margin for the encoding.
const REPLY_MAX: usize = 3 << 20;
/// The minimum size that a record is counted as, in bytes. Until the reply is encoded, its strings
/// take about this much memory, however short they are.
const RECORD_MIN: usize = 64;

/// The most reads that may run at once, across all callers. This limits the memory of their
/// results. A result can be as large as a whole reply, and counts towards `max_unfinished_bytes`
/// only once its caller's connection has been polled.
const READS_MAX: usize = 64;
static READS: Semaphore = Semaphore::const_new(READS_MAX);

/// Implements the store's gRPC services on a node's Raft groups.
#[derive(Clone)]
pub struct MetaService {
    groups: Groups,
    listings: Listings,
}

impl MetaService {
    /// Creates the services for `groups`.
    #[must_use]
    pub fn new(groups: Groups) -> Self {
        Self {
            groups,
            listings: Listings::none(),
        }
    }

    /// Returns the groups that it serves.
    pub const fn groups(&self) -> &Groups {
        &self.groups
    }

    /// Returns a view of the group that holds `key`, once that group can be read at `consistency`.
    async fn view_of(&self, consistency: ReadConsistency, key: &[&[u8]]) -> Result<View, Status> {
        let group = self.groups.of(key);
        consistency.wait_for(std::slice::from_ref(group)).await?;
        Ok(group.view())
    }

    /// Returns views of all groups, once they can all be read at `consistency`.
    async fn views(&self, consistency: ReadConsistency) -> Result<Vec<View>, Status> {
        let groups = self.groups.all();
        consistency.wait_for(groups).await?;
        Ok(groups.iter().map(Group::view).collect())
    }

    /// Validates a write, splits it by group, and proposes the parts concurrently. Returns whether
    /// it took effect, which it does not if an expected offset differs from the stored one.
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
            // A conditional write gets no write id. Write sessions do not store whether its
            // condition held, so they could not answer a retry.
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

    /// Streams the records that `each` produces from every group, no faster than the caller reads.
    /// The groups are read one after another, each as of the moment when its turn begins.
    async fn list<R, F>(&self, consistency: ReadConsistency, each: F) -> Result<Listing<R>, Status>
    where
        R: prost::Message + 'static,
        F: Fn(&View, &mut dyn FnMut(R) -> ControlFlow<()>) -> io::Result<u64> + Send + 'static,
    {
        let views = self.views(consistency).await?;
        self.listings.begin(views, each).await
    }
}

/// Runs `read` on a blocking thread, once fewer than `READS_MAX` reads are running.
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

/// Combines the outcomes of a write's parts into one answer. UNAVAILABLE promises that nothing was
/// applied, so it is returned only if that is true of every part.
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

/// The bytes that are still free in a unary reply.
struct Room(usize);

impl Room {
    const fn new() -> Self {
        Self(REPLY_MAX)
    }

    /// Reserves room for a record of `bytes`. Returns `false` if it does not fit.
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

/// Returns the error for a read whose result does not fit in one reply.
fn too_much(what: &str, remedy: &str) -> Status {
    Status::out_of_range(format!(
        "{what} are larger than {REPLY_MAX} bytes, the most that one reply may hold (each counts \
         as at least {RECORD_MIN}); {remedy}"
    ))
}
