//! Keeps 30 seconds of statistics on a method's batches: whether they merged calls, and what
//! prevented merging. ferry's advice to the operator uses them; scheduling does not. PURE (no
//! clock, IO or async).
//!
//! A finding is reported if it is true of the last N seconds for any N up to 30. It therefore
//! appears at once, and survives a pause in the traffic.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::merging::{NotMerging, Reasons};
use crate::limit::{BoundBy, PartitionId};

const PERIOD: Duration = Duration::from_secs(30);
const BUCKET: Duration = Duration::from_secs(1);
/// A method is reported as merging if at least this share of its calls were in shared batches.
const MERGED_SHARE: f64 = 0.1;
/// The fewest batches that can show a hot key. Fewer may be just one call and its retries.
const MIN_HOT_BATCHES: u64 = 5;
/// A threshold used twice. A batch is `queued` if the entries that it left behind because of their
/// keys reach this share of its size, since large batches have a few repeated keys by chance. A key
/// is hot if this share of all batches is `queued`.
const QUEUED_SHARE: f64 = 0.25;
/// A key is also hot if this share of all batches is `repeated`, even if no calls queue on it.
const REPEATED_SHARE: f64 = 0.75;

/// The obstacles that have prevented a method's calls from merging in the last 30 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Obstacles {
    /// Many calls had the same key, which a batch may hold only once.
    pub has_hot_key: bool,
    /// There was a hot key, and calls queued behind others with the same key.
    pub queues_on_key: bool,
    /// Calls waited together and could not merge, so later ones were allowed to skip their windows.
    pub was_futile: bool,
}

impl Obstacles {
    /// Returns the union of both sets of obstacles.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self {
            has_hot_key: self.has_hot_key || other.has_hot_key,
            queues_on_key: self.queues_on_key || other.queues_on_key,
            was_futile: self.was_futile || other.was_futile,
        }
    }
}

/// The scheduler's report on one sealing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchNote {
    pub(crate) why_not: Option<NotMerging>,
    pub(crate) reasons: Reasons,
    pub(crate) entries: u64,
    /// The entries that remain in the window.
    pub(crate) left_behind: u64,
    /// If the batch has one call: its partition, and the hash of its first unique key.
    pub(crate) lone_key: Option<(PartitionId, u64)>,
    pub(crate) is_futile: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    batches: u64,
    calls: u64,
    merged_calls: u64,
    /// Batches that left calls waiting because of their keys.
    queued: u64,
    /// Batches of one call that had the same key as the previous batch.
    repeated: u64,
    was_futile: bool,
}

impl Tally {
    const fn add(&mut self, other: Self) {
        self.batches += other.batches;
        self.calls += other.calls;
        self.merged_calls += other.merged_calls;
        self.queued += other.queued;
        self.repeated += other.repeated;
        self.was_futile |= other.was_futile;
    }

    fn obstacles(self) -> Obstacles {
        let is_hot = |count, share| count >= MIN_HOT_BATCHES && reaches(count, share, self.batches);
        let has_hot_key =
            is_hot(self.queued, QUEUED_SHARE) || is_hot(self.repeated, REPEATED_SHARE);
        Obstacles {
            has_hot_key,
            queues_on_key: has_hot_key && self.queued >= MIN_HOT_BATCHES,
            was_futile: self.was_futile,
        }
    }
}

fn reaches(part: u64, share: f64, whole: u64) -> bool {
    part > 0 && part as f64 >= share * whole as f64
}

/// The statistics of one method's recent batches.
#[derive(Debug, Default)]
pub(crate) struct Latest {
    /// One tally for each `BUCKET` of time, with its start, newest first.
    buckets: VecDeque<(Instant, Tally)>,
    why_not: NotMerging,
    lone_key: Option<(PartitionId, u64)>,
    pub(crate) last: Option<Reasons>,
}

impl Latest {
    pub(crate) fn note(&mut self, now: Instant, batch: BatchNote) {
        let calls = batch.reasons.calls as u64;
        let is_repeated = batch.lone_key.is_some() && batch.lone_key == self.lone_key;
        let is_queued = (is_repeated || matches!(batch.reasons.bound_by, BoundBy::Key))
            && reaches(batch.left_behind, QUEUED_SHARE, batch.entries);
        let tally = Tally {
            batches: u64::from(calls > 0),
            calls,
            merged_calls: if calls > 1 { calls } else { 0 },
            queued: is_queued.into(),
            repeated: is_repeated.into(),
            was_futile: batch.is_futile,
        };
        match self.buckets.front_mut() {
            Some((start, newest)) if now < *start + BUCKET => newest.add(tally),
            _ => {
                self.buckets.retain(|(start, _)| now < *start + PERIOD);
                self.buckets.push_front((now, tally));
            }
        }
        self.why_not = batch.why_not.unwrap_or(self.why_not);
        if calls > 0 {
            self.lone_key = batch.lone_key;
            self.last = Some(batch.reasons);
        }
    }

    /// Resets the evidence of a hot key, since a new policy may have other keys or none.
    pub(crate) fn forget_keys(&mut self) {
        for (_, tally) in &mut self.buckets {
            tally.queued = 0;
            tally.repeated = 0;
        }
    }

    /// Returns the running totals, from the newest bucket back to the start of the period.
    fn totals(&self, now: Instant) -> impl Iterator<Item = Tally> {
        self.buckets
            .iter()
            .take_while(move |(start, _)| now < *start + PERIOD)
            .scan(Tally::default(), |total, (_, tally)| {
                total.add(*tally);
                Some(*total)
            })
    }

    pub(crate) fn why_not(&self, now: Instant) -> Option<NotMerging> {
        if self.totals(now).next().is_none() {
            return Some(NotMerging::NoCalls);
        }
        let merges = |total: Tally| reaches(total.merged_calls, MERGED_SHARE, total.calls);
        (!self.totals(now).any(merges)).then_some(self.why_not)
    }

    pub(crate) fn obstacles(&self, now: Instant) -> Obstacles {
        self.totals(now)
            .map(Tally::obstacles)
            .fold(Obstacles::default(), Obstacles::or)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::ClosedBy;

    /// Returns a note for a batch of `calls` that begins with `key`, and leaves `left_behind`
    /// entries queued because of their keys.
    fn batch(calls: usize, key: u64, left_behind: u64) -> BatchNote {
        BatchNote {
            why_not: (calls == 1).then_some(NotMerging::NoCompany),
            reasons: Reasons {
                calls,
                closed_by: ClosedBy::Ready,
                bound_by: if left_behind > 0 {
                    BoundBy::Key
                } else {
                    BoundBy::Nothing
                },
                until_due: Duration::ZERO,
                until_permit: Duration::ZERO,
            },
            entries: calls as u64,
            left_behind,
            lone_key: (calls == 1).then_some((PartitionId::default(), key)),
            is_futile: false,
        }
    }

    #[test]
    fn the_verdict_covers_half_a_minute() {
        let mut latest = Latest::default();
        let start = Instant::now();
        latest.note(start, batch(100, 0, 0));
        for key in 0..50 {
            latest.note(start + PERIOD / 2, batch(1, key, 0));
        }
        assert_eq!(latest.why_not(start + PERIOD - BUCKET), None);
        assert_eq!(latest.why_not(start + PERIOD), Some(NotMerging::NoCompany));
        assert_eq!(
            latest.why_not(start + 2 * PERIOD),
            Some(NotMerging::NoCalls)
        );
    }

    #[test]
    fn a_hot_key_shows_at_once_and_lapses() {
        for (batch, has_hot_key, queues_on_key) in [
            (batch(1, 7, 50), true, true),
            (batch(4, 7, 50), true, true),
            (batch(1, 7, 0), true, false),
            (batch(100, 7, 3), false, false),
        ] {
            let mut latest = Latest::default();
            let start = Instant::now();
            for key in 0..1_000 {
                latest.note(start, self::batch(1, key, 0));
            }
            assert_eq!(latest.obstacles(start), Obstacles::default());
            let now = start + BUCKET;
            for _ in 0..10 {
                latest.note(now, batch);
            }
            let found = latest.obstacles(now);
            assert_eq!(found.has_hot_key, has_hot_key, "{batch:?}");
            assert_eq!(found.queues_on_key, queues_on_key, "{batch:?}");
            assert_eq!(latest.obstacles(now + PERIOD), Obstacles::default());
            latest.forget_keys();
            assert_eq!(latest.obstacles(now), Obstacles::default());
        }
    }
}
