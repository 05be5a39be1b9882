//! A checksum of a state as of one log entry, by which replicas are compared.
//!
//! The entry is a *marker*: a `Delete` without keys, whose unknown field holds a token. It changes
//! nothing, in any release. A node that awaits the token takes a RocksDB snapshot when it applies
//! the marker, and reads that on a thread of its own while writes go on.

use std::{
    io,
    sync::{Arc, mpsc as blocking},
    thread,
};

use bytes::Bytes;
use ferry_base::command::{Command, Kind};
use ferry_layers::lock::lock;
use rocksdb::{ReadOptions, Snapshot};
use tokio::sync::mpsc;

use super::StateStore;
use crate::disk::{OpenDatabase, database, keys};

/// The number of the marker's field, which `DeleteRequest` does not have.
const TOKEN_FIELD: u32 = 1_001;

/// What a node reports about a marker, in this order.
#[derive(Debug)]
pub(crate) enum HashEvent {
    /// It has applied the marker, at this log index.
    Reached(u64),
    Hashed(io::Result<StateHash>),
}

/// The checksum of a state, and how many records it covers.
#[derive(Debug)]
pub(crate) struct StateHash {
    pub(crate) crc: u32,
    pub(crate) records: u64,
}

/// A marker that somebody waits for.
pub(super) struct Awaited {
    marker: Command,
    events: mpsc::UnboundedSender<HashEvent>,
}

/// The marker with this token.
pub(crate) fn marker(token: &Bytes) -> Command {
    let mut encoded = Command::header(Kind::Delete).to_vec();
    prost::encoding::bytes::encode(TOKEN_FIELD, token, &mut encoded);
    Command::from_encoded(encoded.into())
}

impl StateStore {
    /// Hashes the state when `marker` is applied, unless the receiver is dropped before.
    pub(crate) fn hash_at(&self, marker: Command) -> mpsc::UnboundedReceiver<HashEvent> {
        let (events, receiver) = mpsc::unbounded_channel();
        let mut awaited = lock(&self.markers);
        awaited.retain(|awaited| !awaited.events.is_closed());
        awaited.push(Awaited { marker, events });
        receiver
    }

    /// Takes the request to hash the state at `command`, if there is one.
    pub(super) fn take_awaited(&self, command: &Command) -> Option<Awaited> {
        let mut awaited = lock(&self.markers);
        let found = awaited.iter().position(|one| one.marker == *command)?;
        Some(awaited.swap_remove(found))
    }
}

impl Awaited {
    /// Begins to hash the state as it is now, and returns once later writes cannot change that.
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

/// Covers the records and the write sessions. The keys outside them depend on how the log was
/// applied.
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
