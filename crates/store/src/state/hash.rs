//! Computes the checksum of a state as of one log entry. `cluster/replicas.rs` uses it so that a
//! group's replicas can be compared.
//!
//! That log entry is a *marker*: a `Delete` command without keys, with a token in an unknown field.
//! Applying it changes nothing, in any release. A node that is waiting for the token takes a
//! RocksDB snapshot when it applies the marker. It hashes that snapshot on a separate thread, while
//! writes continue.

use std::{
    io,
    sync::{Arc, mpsc as blocking},
    thread,
};

use bytes::Bytes;
use ferry_base::command::{Command, Kind};
use ferry_layers::internal::lock;
use rocksdb::{ReadOptions, Snapshot};
use tokio::sync::mpsc;

use super::StateStore;
use crate::disk::{OpenDatabase, database, keys};

/// The number of the field that holds a marker's token. `DeleteRequest` does not define it.
const TOKEN_FIELD: u32 = 1_001;

/// The progress of a request to hash the state. `Reached` is sent first, and then `Hashed`.
#[derive(Debug)]
pub(crate) enum HashEvent {
    /// The node has applied the marker, at this log index.
    Reached(u64),
    Hashed(io::Result<StateHash>),
}

/// The checksum of a state, and how many records it covers.
#[derive(Debug)]
pub(crate) struct StateHash {
    pub(crate) crc: u32,
    pub(crate) records: u64,
}

/// A pending request to hash the state when `marker` is applied.
pub(super) struct Awaited {
    marker: Command,
    events: mpsc::UnboundedSender<HashEvent>,
}

/// Builds the marker for `token`.
pub(crate) fn marker(token: &Bytes) -> Command {
    let mut encoded = Command::header(Kind::Delete).to_vec();
    prost::encoding::bytes::encode(TOKEN_FIELD, token, &mut encoded);
    Command::from_encoded(encoded.into())
}

impl StateStore {
    /// Registers a request to hash the state when `marker` is applied, and returns the receiver for
    /// its events. Dropping the receiver cancels the request.
    pub(crate) fn hash_at(&self, marker: Command) -> mpsc::UnboundedReceiver<HashEvent> {
        let (events, receiver) = mpsc::unbounded_channel();
        let mut awaited = lock(&self.markers);
        awaited.retain(|awaited| !awaited.events.is_closed());
        awaited.push(Awaited { marker, events });
        receiver
    }

    /// Removes and returns the pending request whose marker is `command`, if there is one.
    pub(super) fn take_awaited(&self, command: &Command) -> Option<Awaited> {
        let mut awaited = lock(&self.markers);
        let found = awaited.iter().position(|one| one.marker == *command)?;
        Some(awaited.swap_remove(found))
    }
}

impl Awaited {
    /// Starts a thread that hashes the current state. Returns once that thread has its RocksDB
    /// snapshot, so that later writes cannot affect the hash. `index` is the marker's log index.
    pub(super) fn hash(self, store: &StateStore, index: u64) -> io::Result<()> {
        let (db, database) = (store.database.get()?, Arc::clone(&store.database));
        let (fixed, is_fixed) = blocking::channel::<()>();
        let events = self.events.clone();
        let hashing = thread::Builder::new().name("ferry-hash".into());
        let spawned = hashing.spawn(move || {
            let moment = db.snapshot();
            drop(fixed);
            events.send(HashEvent::Reached(index)).ok();
            let is_wanted = || !(events.is_closed() || database.is_closed() || db.is_replaced());
            let hashed = hash(&db, &moment, is_wanted);
            events.send(HashEvent::Hashed(hashed)).ok();
        });
        if let Err(error) = spawned {
            self.events.send(HashEvent::Hashed(Err(error))).ok();
        }
        is_fixed.recv().ok();
        Ok(())
    }
}

/// Hashes the records and the write sessions in `moment`. Other keys are left out, because they
/// depend on how this node applied the log. Aborts with an error once `is_wanted` returns false.
fn hash(
    db: &OpenDatabase,
    moment: &Snapshot<'_>,
    is_wanted: impl Fn() -> bool,
) -> io::Result<StateHash> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(&[keys::SESSIONS][..]..keys::IN_PIECES);
    options.fill_cache(false);
    let mut stored = moment.raw_iterator_opt(options);
    stored.seek_to_first();
    let (mut crc, mut records) = (crc32fast::Hasher::new(), 0);
    while let Some((key, value)) = stored.item() {
        if !is_wanted() {
            return Err(io::Error::other(
                "the state was closed or replaced meanwhile",
            ));
        }
        for part in [key, value] {
            crc.update(&(part.len() as u64).to_be_bytes());
            crc.update(part);
        }
        records += u64::from(key < keys::HORIZON);
        stored.next();
    }
    stored.status().map_err(database::io_error(db.path()))?;
    let crc = crc.finalize();
    Ok(StateHash { crc, records })
}
