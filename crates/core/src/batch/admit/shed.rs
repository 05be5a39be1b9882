//! Entries that are not sent: those that were accepted before, whose callers are told why,
//! and what those that were turned away at once say about the limit.

use std::time::Instant;

use crate::batch::{
    BatchError, ClosedBy, Coalesce, Entry, Held, Sealing, ShedReason, admit::queue::Queue,
};

/// Whether callers are turned away at present because too much waits.
///
/// Where deadlines leave little time to wait, hardly anything ever waits behind a batch, and
/// it seems as if the callers wanted no more. PURE.
#[derive(Debug, Default)]
pub struct Refusals {
    /// The number of further batches that leave while one is in flight that left when callers were.
    batches: u32,
}

impl Refusals {
    /// A batch leaves while `in_flight` others are on their way. `refused` says whether a
    /// caller was turned away since the last one left. Returns whether any was while the
    /// others were on their way.
    pub fn leaves(&mut self, refused: bool, in_flight: u32) -> bool {
        self.batches = match refused {
            true => in_flight + 1,
            false => self.batches.saturating_sub(1),
        };
        self.batches > 0
    }
}

/// Sheds entries that would not be answered in time, while their callers still have some left.
pub(crate) fn shed_doomed<Req, C: Coalesce<Req>, P, E>(
    rules: &C,
    queue: &Queue,
    partition: &C::Partition,
    doomed: Vec<Held<Entry<Req, P, E>>>,
) {
    if doomed.is_empty() {
        return;
    }
    let entries = doomed.iter().map(|held| u64::from(held.weight.entries));
    let entries = narrow(entries.sum());
    let reason = ShedReason::Deadline;
    let retry_after = queue.drain_time();
    for held in doomed {
        held.entry
            .reply
            .send(Err(BatchError::shed(reason, retry_after)));
    }
    // Last, since it may panic.
    rules.shed(partition, entries, reason);
}

/// Sheds entries that have waited too long. One whose caller has left, or whose deadline has
/// passed, counts as cancelled or expired instead.
pub(crate) fn shed_overdue<Req, C: Coalesce<Req>, P, E>(
    rules: &C,
    queue: &Queue,
    partition: &C::Partition,
    now: Instant,
    overdue: Vec<Held<Entry<Req, P, E>>>,
) {
    let retry_after = queue
        .drain_time()
        .max(queue.batch_time(rules.kind(partition)));
    let reason = if queue.is_patient(rules.kind(partition)) {
        ShedReason::Deadline
    } else {
        ShedReason::QueueWait
    };
    let (mut shed, mut cancelled, mut expired) = (0, 0, 0);
    for Held {
        entry,
        weight,
        deadline,
        ..
    } in overdue
    {
        if deadline.is_some_and(|deadline| deadline <= now) {
            expired += 1;
            entry.reply.send(Err(BatchError::DeadlineExceeded));
        } else if entry.reply.has_left() {
            cancelled += 1;
        } else {
            shed += u64::from(weight.entries);
            entry.reply.send(Err(BatchError::shed(reason, retry_after)));
        }
    }
    if shed > 0 {
        rules.shed(partition, narrow(shed), reason);
    }
    if cancelled + expired > 0 {
        rules.sealed(
            partition,
            &Sealing {
                now,
                entries: 0,
                bytes: 0,
                closed_by: ClosedBy::Deadline,
                arrivals: &[],
                cancelled,
                expired,
            },
        );
    }
}

fn narrow(entries: u64) -> u32 {
    u32::try_from(entries).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_counts_for_the_batches_that_were_on_their_way_and_for_the_next() {
        let mut refusals = Refusals::default();
        assert!(!refusals.leaves(false, 5));
        assert!(refusals.leaves(true, 2));
        let later = [(); 4].map(|()| refusals.leaves(false, 2));
        assert_eq!(later, [true, true, false, false]);
    }
}
