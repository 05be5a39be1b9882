//! What a group remembers of the sessions of [`WriteId`]s, so that it applies each write once.
//!
//! The table is part of the replicated state: it is written with the changes that it guards, and
//! travels in snapshots. When it is full, the oldest session is forgotten. A *horizon* then keeps
//! out every write that such a session could have applied.

use std::{
    collections::{BTreeSet, HashMap},
    io,
};

use ferry_base::command::WriteId;
use rocksdb::{DB, IteratorMode, PrefixRange, ReadOptions};

use super::{pending_changes::PendingChanges, view::parse_offset};
use crate::disk::{RESTORE, database, keys};

/// How many sessions a group remembers. A proxy has one for each batch in flight. All members
/// must agree on this, so it is part of the protocol.
pub(crate) const SESSIONS_MAX: usize = 16_384;

/// What is to become of a write with an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is applied.
    New,
    /// Another attempt was applied, or its sender has given it up.
    Superseded,
    /// Its session may have been forgotten, so nobody can tell.
    Expired,
}

/// For each session, the number after the last call that was applied.
#[derive(Debug, Default)]
pub(crate) struct WriteSessions {
    ends: HashMap<u128, u64>,
    by_age: BTreeSet<(u64, u128)>,
    /// The greatest end of a forgotten session.
    horizon: u64,
}

impl WriteSessions {
    /// Reads the table of a state database.
    pub(super) fn read(db: &DB) -> io::Result<Self> {
        let mut table = Self::default();
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(keys::HORIZON));
        for record in db.iterator_opt(IteratorMode::Start, options) {
            let (key, value) = record.map_err(database::io_error(db.path()))?;
            match (key[1..].try_into(), parse_offset(&value)) {
                (Ok(session), Some(end)) => table.insert(u128::from_be_bytes(session), end),
                (_, Some(horizon)) if *key == *keys::HORIZON => table.horizon = horizon,
                _ => {
                    return Err(database::invalid_data(format!(
                        "state database {}: the write session under {} is damaged; {RESTORE}",
                        db.path().display(),
                        key.escape_ascii()
                    )));
                }
            }
        }
        Ok(table)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Whether at least `count` sessions have reached the number `from`.
    pub(crate) fn has_sessions_from(&self, from: u64, count: usize) -> bool {
        self.by_age.range((from, 0)..).take(count).count() == count
    }

    pub(crate) fn is_superseded(&self, id: &WriteId) -> bool {
        self.verdict(id) == Verdict::Superseded
    }

    pub(super) fn verdict(&self, id: &WriteId) -> Verdict {
        match self.ends.get(&id.session) {
            Some(end) if id.calls.start < *end => Verdict::Superseded,
            None if id.calls.start < self.horizon => Verdict::Expired,
            _ => Verdict::New,
        }
    }

    /// Remembers that a new write was applied, here and among the `pending` changes.
    pub(super) fn record(&mut self, id: &WriteId, pending: &mut PendingChanges<'_>) {
        self.insert(id.session, id.calls.end);
        pending.put_number(&keys::write_session(id.session), Some(id.calls.end));
        if self.ends.len() > SESSIONS_MAX
            && let Some((end, oldest)) = self.by_age.pop_first()
        {
            self.ends.remove(&oldest);
            self.horizon = self.horizon.max(end);
            pending.put_number(&keys::write_session(oldest), None);
            pending.put_number(keys::HORIZON, Some(self.horizon));
        }
    }

    fn insert(&mut self, session: u128, end: u64) {
        if let Some(before) = self.ends.insert(session, end) {
            self.by_age.remove(&(before, session));
        }
        self.by_age.insert((end, session));
    }
}
