//! Deduplicates retried writes by their [`WriteId`], so that a group applies each write only once.
//! `apply` consults this table for every command that has an id.
//!
//! An id names a *write session* and a range of call numbers within it. For each session, the table
//! stores the *end* of the last applied range. The table is part of the replicated state: it is
//! written together with the changes that it guards, and is included in snapshots.
//!
//! Call numbers derive from the sender's clock, so the session with the lowest end is the oldest.
//! When the table is full, that session is evicted, and the *horizon* rises to its end. A write of
//! an unknown session is rejected if it starts below the horizon, since an evicted session may
//! already have applied it.
//!
//! For example, after calls `100..103` of a session are applied, its end is 103, and a retry of
//! `101..103` is skipped. Once the session is evicted, the horizon is at least 103, and the same
//! retry is rejected as expired.

use std::{
    collections::{BTreeSet, HashMap},
    io,
};

use ferry_base::command::WriteId;
use rocksdb::{DB, IteratorMode, PrefixRange, ReadOptions};

use super::{pending_changes::PendingChanges, view::parse_offset};
use crate::disk::{RESTORE, database, keys};

/// The most sessions that a group remembers. A proxy uses one for each batch in flight. All members
/// must use the same value, so it is part of the protocol.
pub(crate) const SESSIONS_MAX: usize = 16_384;

/// The decision about a write that has an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The write has not been seen before, and is applied.
    New,
    /// The write is skipped: another attempt was applied, or its sender has given up on it and sent
    /// a later write.
    Superseded,
    /// The write is rejected: its session may have been evicted, so whether it was already applied
    /// is unknown.
    Expired,
}

/// The table of write sessions. A session's end is the number after its last applied call.
#[derive(Debug, Default)]
pub(crate) struct WriteSessions {
    ends: HashMap<u128, u64>,
    by_age: BTreeSet<(u64, u128)>,
    /// The highest end of any evicted session.
    horizon: u64,
}

impl WriteSessions {
    /// Reads the table from the state database `db`.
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

    /// Returns whether at least `count` sessions have an end of `from` or more.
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

    /// Records that the write `id` was applied, and evicts the oldest session if the table is full.
    /// Adds the same updates to `pending`, so that they are written with the write's own changes.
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
