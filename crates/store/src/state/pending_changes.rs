//! Collects the changes of consecutive log entries, which `apply` then writes as one write batch.
//!
//! The batch is sorted by key, because the memtable's skip list inserts adjacent keys faster than
//! scattered ones. The sort is stable, so the later of two changes to one key wins.
//!
//! A *conditional* command expects certain offsets to have certain values. It is checked against
//! the database, which must then reflect all earlier commands. So if any earlier offset is still
//! pending, `apply` first writes the earlier changes.

use std::{io, ops::Range};

use ferry_base::command::{Applied, Change, Command, CommandError};
use rocksdb::{DB, WriteBatch};

use super::{StateStore, view};
use crate::disk::{
    database,
    keys::{self, Shard},
};

/// One change. `key` is a range in the shared buffer of keys.
struct Slot<'a> {
    key: Range<usize>,
    value: Value<'a>,
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Bytes(&'a [u8]),
    Offset(u64),
    Deleted,
}

/// An offset that a command expects to find under a key.
struct Expected {
    key: Range<usize>,
    offset: u64,
}

/// The changes that have not been written yet.
pub(super) struct PendingChanges<'a> {
    keys: &'a mut Vec<u8>,
    slots: Vec<Slot<'a>>,
    /// Whether any pending change saves an offset.
    offsets: bool,
}

/// The expected offsets of the command that was collected last. The `*_before` fields hold the
/// state of [`PendingChanges`] without that command, so that its changes can be undone.
pub(super) struct Collected {
    expected: Vec<Expected>,
    keys_before: usize,
    slots_before: usize,
    offsets_before: bool,
}

impl<'a> PendingChanges<'a> {
    /// Creates an empty set that stores its keys in `keys`, a buffer that is reused from chunk to
    /// chunk.
    pub(super) fn new(keys: &'a mut Vec<u8>) -> Self {
        keys.clear();
        Self {
            keys,
            slots: Vec::new(),
            offsets: false,
        }
    }

    /// Adds the changes of `command`. If the command is [conditional](Collected::is_conditional),
    /// the caller must then check them with [`PendingChanges::keep_if_expected`].
    ///
    /// If the command's message does not parse, adds nothing and returns
    /// `Ok(Err(Applied::Malformed))`. The outer error means that this release does not know the
    /// command.
    pub(super) fn collect(
        &mut self,
        command: &'a Command,
    ) -> Result<Result<Collected, Applied>, CommandError> {
        let mut collected = self.nothing_yet();
        match command.changes(|change| self.add(change, &mut collected.expected)) {
            Ok(()) => Ok(Ok(collected)),
            Err(CommandError::Malformed) => {
                self.discard(&collected);
                Ok(Err(Applied::Malformed))
            }
            Err(foreign @ CommandError::Foreign { .. }) => Err(foreign),
        }
    }

    /// Adds a change to the state machine's own bookkeeping: stores `number` under `key`, or
    /// deletes the key if it is `None`.
    pub(super) fn put_number(&mut self, key: &[u8], number: Option<u64>) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        self.slots.push(Slot {
            key: start..self.keys.len(),
            value: number.map_or(Value::Deleted, Value::Offset),
        });
    }

    /// Returns the total size of the pending keys.
    pub(super) const fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    /// Adds one change, and ignores its condition.
    pub(super) fn add_unchecked(&mut self, change: Change<'a>) {
        self.add(change, &mut Vec::new());
    }

    /// Returns whether the database has the offset that `change` expects, or true if it expects
    /// none. Does not add the change. The caller must have written all pending offsets.
    pub(super) fn is_expected(
        &mut self,
        db: &DB,
        store: &StateStore,
        change: Change<'a>,
    ) -> io::Result<bool> {
        let mut collected = self.nothing_yet();
        self.add(change, &mut collected.expected);
        let applied = self.keep_if_expected(db, store, &collected)?;
        self.discard(&collected);
        Ok(applied == Applied::Done)
    }

    const fn nothing_yet(&self) -> Collected {
        Collected {
            expected: Vec::new(),
            keys_before: self.keys.len(),
            slots_before: self.slots.len(),
            offsets_before: self.offsets,
        }
    }

    fn add(&mut self, change: Change<'a>, expected: &mut Vec<Expected>) {
        let start = self.keys.len();
        let value = match change {
            Change::PutSession { client_id, session } => {
                keys::session(self.keys, client_id);
                Value::Bytes(session)
            }
            Change::DeleteSession { client_id } => {
                keys::session(self.keys, client_id);
                Value::Deleted
            }
            Change::PutSubscription {
                client_id,
                path,
                subscribe,
            } => {
                keys::subscription(self.keys, client_id, path);
                Value::Bytes(subscribe)
            }
            Change::DeleteSubscription { client_id, path } => {
                keys::subscription(self.keys, client_id, path);
                Value::Deleted
            }
            Change::SaveOffset {
                tenant,
                group,
                record,
            } => {
                let shard = Shard {
                    name: record.shard_name,
                    topic: record.topic,
                    partition: record.partition,
                };
                keys::offset(self.keys, tenant, group, shard);
                self.offsets = true;
                let key = start..self.keys.len();
                expected.extend(record.expected.map(|offset| Expected { key, offset }));
                Value::Offset(record.offset)
            }
            Change::PutValue { key, value } => {
                keys::value(self.keys, key);
                Value::Bytes(value)
            }
            Change::DeleteValue { key } => {
                keys::value(self.keys, key);
                Value::Deleted
            }
        };
        let key = start..self.keys.len();
        self.slots.push(Slot { key, value });
    }

    /// Removes the changes of the command that `collected` describes, which must be the last one
    /// added.
    fn discard(&mut self, collected: &Collected) {
        self.keys.truncate(collected.keys_before);
        self.slots.truncate(collected.slots_before);
        self.offsets = collected.offsets_before;
    }

    /// Checks a command's expected offsets against `db`. If all match, keeps its changes and
    /// returns `Done`. Otherwise removes them all and returns `Conflict`. The caller must have
    /// written the offsets of all earlier commands.
    pub(super) fn keep_if_expected(
        &mut self,
        db: &DB,
        store: &StateStore,
        collected: &Collected,
    ) -> io::Result<Applied> {
        for Expected { key, offset } in &collected.expected {
            let key = &self.keys[key.clone()];
            let stored = db.get_pinned(key);
            let stored = stored.map_err(database::io_error(db.path()))?;
            let found = match &stored {
                Some(stored) => view::parse_offset(stored).ok_or_else(|| store.damaged(key))?,
                // An offset that was never saved is treated as 0. Otherwise the first save could
                // not be conditional.
                None => 0,
            };
            if found != *offset {
                self.discard(collected);
                return Ok(Applied::Conflict);
            }
        }
        Ok(Applied::Done)
    }

    /// Removes the changes that precede the command of `collected`, and returns them as a write
    /// batch, to be written before that command is checked.
    pub(super) fn batch_before(&mut self, collected: &mut Collected) -> WriteBatch {
        let rest = self.slots.split_off(collected.slots_before);
        let before = std::mem::replace(&mut self.slots, rest);
        collected.slots_before = 0;
        collected.offsets_before = false;
        sorted(self.keys, before)
    }

    /// Returns the keys of the pending deletions.
    pub(super) fn deleted(&self) -> impl Iterator<Item = &[u8]> {
        let slots = self.slots.iter();
        let deletions = slots.filter(|slot| matches!(slot.value, Value::Deleted));
        deletions.map(|slot| &self.keys[slot.key.clone()])
    }

    /// Removes all pending changes, and returns them as one write batch.
    pub(super) fn take(&mut self) -> WriteBatch {
        let batch = sorted(self.keys, std::mem::take(&mut self.slots));
        self.keys.clear();
        self.offsets = false;
        batch
    }
}

impl Collected {
    /// Returns whether the command expects any offset to have a certain value.
    pub(super) fn is_conditional(&self) -> bool {
        !self.expected.is_empty()
    }

    /// Returns whether offsets of earlier commands are still pending.
    pub(super) const fn has_offsets_before(&self) -> bool {
        self.offsets_before
    }
}

/// Builds a write batch from `slots`, in key order. Of several changes to one key, only the last is
/// kept.
fn sorted(keys: &[u8], mut slots: Vec<Slot<'_>>) -> WriteBatch {
    slots.sort_by(|a, b| keys[a.key.clone()].cmp(&keys[b.key.clone()]));
    let mut batch = WriteBatch::default();
    let mut slots = slots.into_iter().peekable();
    while let Some(slot) = slots.next() {
        let key = &keys[slot.key];
        if slots
            .peek()
            .is_some_and(|later| keys[later.key.clone()] == *key)
        {
            continue;
        }
        match slot.value {
            Value::Bytes(value) => batch.put(key, value),
            Value::Offset(offset) => batch.put(key, view::stored_offset(offset)),
            Value::Deleted => batch.delete(key),
        }
    }
    batch
}
