//! Fails queued entries that the scheduler has decided not to send; the worker calls these
//! functions. Also tracks recent shedding, which the scheduler reports to the limiter.

use std::time::Instant;

use crate::{
    batch::{
        BatchError, ClosedBy, Entry, Held, Scheduling, Sealing, ShedReason, admit::queue::Queue,
    },
    internal::shed_error,
};

/// Tracks whether calls have recently been shed because of the backlog.
///
/// With short deadlines, calls are shed before a backlog can build up. Without this signal, the
/// limiter would conclude that the callers need no higher limit.
#[derive(Debug, Default)]
pub struct Refusals {
    /// The number of batches, including the latest, that still report the last refusal.
    batches: u32,
}

impl Refusals {
    /// Records that a batch is sent while `in_flight` others are in flight. `refused` says whether
    /// a call was shed since the previous batch.
    ///
    /// Returns whether this batch should report shedding. One refusal marks this batch and the next
    /// `in_flight` batches, which is about one round trip.
    pub fn leaves(&mut self, refused: bool, in_flight: u32) -> bool {
        self.batches = match refused {
            true => in_flight + 1,
            false => self.batches.saturating_sub(1),
        };
        self.batches > 0
    }
}

/// Sheds `doomed` entries, which would not be answered in time. Failing them now leaves their
/// callers some time to retry.
pub(crate) fn shed_doomed<Req, C: Scheduling<Req>, P, E>(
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
        held.entry.reply.send(Err(shed_error(reason, retry_after)));
    }
    // Call the user's code last, since it may panic.
    rules.shed(partition, entries, reason);
}

/// Sheds entries that have waited too long. An entry whose deadline has passed is reported as
/// expired instead, and one whose caller has left as cancelled.
pub(crate) fn shed_overdue<Req, C: Scheduling<Req>, P, E>(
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
            entry.reply.send(Err(shed_error(reason, retry_after)));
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
