//! The worker's look at all of its windows: which of them leaves next, and what may be slept
//! through until then.

use std::time::Instant;

use tower::Service;

use super::{Worker, catch_panic};
use crate::{
    batch::{
        Batch, Close, Coalesce, Split,
        schedule::{Schedule, Turn},
        settings::earlier,
        shed::shed_overdue,
        wakeup::Sleep,
        window::{ClosedBy, Due},
    },
    limit::ask::Ask,
};

/// What the windows need next.
pub(super) struct Next<K> {
    /// The window that leaves with the next permit.
    pub(super) due: Option<(K, ClosedBy)>,
    /// What the limit is told of it. It counts as full if one that waits behind it is.
    pub(super) ask: Ask,
    /// What the worker may sleep through until then.
    pub(super) sleep: Sleep,
}

impl<Req, C, S> Worker<Req, C, S>
where
    C: Coalesce<Req>,
    S: Service<Batch<Req>>,
    S::Response: Split<S::Error>,
{
    /// Looks at every window: sheds what has waited too long, and chooses the next one of
    /// those that are due.
    pub(super) fn next(&mut self, now: Instant) -> Next<C::Partition> {
        let mut schedule = Schedule::new();
        let mut timer: Option<Instant> = None;
        let (mut room, mut open) = (None, 0);
        let (mut is_paced, mut taken) = (false, false);
        let (mut lone, mut waiting) = (0, 0);
        let mut upstream = self.upstream;
        if self.merging.is_futile() {
            // Windows wait for company no more than they do in front of an idle upstream.
            upstream.in_flight = 0;
        }
        for (partition, window) in self.windows.iter_mut() {
            let Some(oldest) = window.oldest() else {
                continue;
            };
            let (kind, bounds) = (self.rules.kind(partition), self.rules.queue(partition));
            let max_wait = self.queue.longest_wait(kind, bounds.max_wait);
            if self.pace.overdue_at(oldest, max_wait) <= now {
                taken = true;
                let waited = window.waits();
                let overdue = window.overdue(now, max_wait);
                self.queue.dequeued(kind, waited - window.waits());
                catch_panic(|| shed_overdue(&*self.rules, &self.queue, partition, now, overdue));
            }
            let Some(oldest) = window.oldest() else {
                continue;
            };
            room = Some(room.map_or(window.room(), |room: u64| room.min(window.room())));
            open += 1;
            is_paced |= window.closes() == Close::Adaptive;
            if let Some(is_lone) = window.is_lone() {
                waiting += window.count();
                lone += window.count() * u64::from(is_lone);
            }
            let mut due = self.pace.overdue_at(oldest, max_wait);
            match window.due(now, &upstream) {
                Due::Now(closed_by) => {
                    // Not the oldest entry: it may have to wait for its key, however many
                    // batches leave.
                    let since = window.leader().unwrap_or(oldest);
                    let share = window.share();
                    let turn = Turn::new(since, self.served[usize::from(share.flow)]);
                    let due = || (partition.clone(), closed_by);
                    schedule.add(share.priority, turn, window.cut_short(), due);
                }
                Due::At(at) => due = due.min(at),
                Due::Never => {}
            }
            timer = earlier(timer, Some(due));
        }
        if taken {
            self.windows.taken();
        }
        self.merging.look(now, lone, waiting);
        self.queue.set_unmerged(self.merging.is_futile());
        let timer = earlier(timer, self.merging.until());
        let (is_full, awaits_permit) = (room == Some(0), !schedule.is_empty());
        // When nothing waits the very next entry matters, since it starts a linger.
        let room = room.unwrap_or(0).max(1);
        Next {
            ask: Ask {
                is_full,
                is_unmerged: self.merging.is_futile(),
                priority: Some(schedule.priority()),
            },
            sleep: Sleep {
                seen: self.seen,
                room: match awaits_permit {
                    // A window that is nearly full may wait for long, while entries join others.
                    // Each of them must not cost a look at all windows.
                    true => (!is_full).then_some(room.max(open)),
                    false => Some(room),
                },
                awaits_permit,
                timer,
                is_paced,
            },
            due: schedule.next(self.after_busy),
        }
    }
}
