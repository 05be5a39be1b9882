//! The in-memory cache of the newest entries of one group's log, for `log_store.rs`.
//!
//! Applying and replication read entries just after they were appended, so the newest ones stay
//! here, up to a limit in bytes. An entry is evicted only once it is in the database, since until
//! then it can be read only from here.

use std::collections::VecDeque;

use openraft::EntryPayload;

use crate::types::Entry;

/// The approximate size of a log entry in memory without its payload, in bytes.
const ENTRY_OVERHEAD: usize = 96;

/// The newest entries of a log, with consecutive indexes.
#[derive(Debug, Default)]
pub(crate) struct LogTail {
    entries: VecDeque<Entry>,
    bytes: usize,
    max_bytes: usize,
    /// The index of the last entry that is in the database.
    written: Option<u64>,
}

impl LogTail {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            ..Self::default()
        }
    }

    /// Returns the index of the oldest cached entry.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    /// Appends `entry`. If it does not directly follow the cached entries, they are dropped.
    pub(crate) fn push(&mut self, entry: Entry) {
        let follows = self
            .entries
            .back()
            .is_none_or(|last| last.log_id.index.checked_add(1) == Some(entry.log_id.index));
        if !follows {
            // A gap occurs only after a snapshot has replaced the log up to this entry.
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += weight(&entry);
        self.entries.push_back(entry);
        self.evict();
    }

    /// Appends the cached entries of `start..end` to `into`, up to `max_bytes` in total. If `into`
    /// is empty, the first entry is copied whatever its size. `start` must not be less than
    /// [`LogTail::first`].
    pub(crate) fn copy(&self, start: u64, end: u64, max_bytes: usize, into: &mut Vec<Entry>) {
        let Some(first) = self.first() else { return };
        let skipped = usize::try_from(start.saturating_sub(first)).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for entry in self.entries.iter().skip(skipped) {
            bytes += weight(entry);
            if entry.log_id.index >= end || (bytes > max_bytes && !into.is_empty()) {
                break;
            }
            into.push(entry.clone());
        }
    }

    /// Records that the entries up to `index` are in the database.
    pub(crate) fn written(&mut self, index: u64) {
        self.written = self.written.max(Some(index));
        self.evict();
    }

    /// Drops the entries after `index`, or all entries for `None`. Entries that are later appended
    /// in their place are treated as not yet written.
    pub(crate) fn truncate_after(&mut self, index: Option<u64>) {
        while self
            .entries
            .back()
            .is_some_and(|last| Some(last.log_id.index) > index)
        {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, weight);
        }
        self.written = self.written.min(index);
    }

    /// Drops the entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        while self.first().is_some_and(|first| first <= index) {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, weight);
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.max_bytes && self.first().is_some_and(|at| Some(at) <= self.written)
        {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, weight);
        }
    }
}

/// Returns the approximate size of `entry` in memory, in bytes.
pub(crate) fn weight(entry: &Entry) -> usize {
    ENTRY_OVERHEAD
        + match &entry.payload {
            EntryPayload::Normal(command) => command.encoded().len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::log_id;

    const ROOM: usize = 3 * ENTRY_OVERHEAD;

    fn blank(index: u64) -> Entry {
        Entry {
            log_id: log_id(index),
            payload: EntryPayload::Blank,
        }
    }

    fn filled(indexes: std::ops::Range<u64>) -> LogTail {
        let mut tail = LogTail::new(ROOM);
        indexes.for_each(|index| tail.push(blank(index)));
        tail
    }

    fn copied(tail: &LogTail, start: u64, end: u64, max_bytes: usize) -> Vec<u64> {
        let mut entries = Vec::new();
        tail.copy(start, end, max_bytes, &mut entries);
        entries.iter().map(|entry| entry.log_id.index).collect()
    }

    #[test]
    fn an_entry_that_is_not_in_the_database_is_never_forgotten() {
        let mut tail = filled(0..10);
        assert_eq!(tail.first(), Some(0));
        tail.written(4);
        assert_eq!(tail.first(), Some(5), "over the bound, but not written");
        tail.written(9);
        assert_eq!(tail.first(), Some(7), "what fits stays, written or not");
    }

    #[test]
    fn what_takes_the_place_of_a_truncated_entry_is_not_written_yet() {
        let mut tail = filled(0..3);
        tail.written(2);
        tail.truncate_after(Some(0));
        (1..9).for_each(|index| tail.push(blank(index)));
        assert_eq!(
            tail.first(),
            Some(1),
            "entry 1 is the new one: not in the database"
        );
        tail.truncate_after(None);
        assert_eq!(tail.first(), None);
        assert_eq!(tail.bytes, 0);
    }

    #[test]
    fn a_copy_is_bounded_in_entries_and_bytes_and_never_empty() {
        let tail = filled(5..10);
        assert_eq!(copied(&tail, 6, 8, usize::MAX), [6, 7]);
        assert_eq!(copied(&tail, 6, 100, usize::MAX), [6, 7, 8, 9]);
        assert_eq!(copied(&tail, 6, 100, 2 * ENTRY_OVERHEAD), [6, 7]);
        assert_eq!(copied(&tail, 6, 100, 0), [6]);
        assert_eq!(copied(&tail, 10, 100, usize::MAX), [] as [u64; 0]);
    }

    #[test]
    fn purging_forgets_the_front_and_a_gap_forgets_all() {
        let mut tail = filled(0..4);
        tail.purge(1);
        assert_eq!(tail.first(), Some(2));
        tail.push(blank(10));
        assert_eq!(copied(&tail, 10, 11, 0), [10]);
        assert_eq!(tail.first(), Some(10));
        tail.purge(20);
        assert_eq!((tail.first(), tail.bytes), (None, 0));
    }
}
