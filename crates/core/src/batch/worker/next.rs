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
    limit::{
        ask::{Ask, Want},
        kinds::CLASSES,
    },
};

/// What the windows need next.
pub(super) struct Next<K> {
    /// The window that leaves with the next permit of each class.
    pub(super) due: [Option<(K, ClosedBy)>; CLASSES],
    /// What the limit is told of them. Each counts as full if one that waits behind it is.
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
    /// Returns how many of the limit's classes its calls can be of.
    pub(super) fn look_at_limit(&mut self, now: Instant) -> usize {
        let Some(limiter) = &self.limiter else {
            return 1;
        };
        limiter.with_mut(|limiter| {
            self.sorting = limiter.sorting().cloned();
            for number in self.queue.classes(limiter.classes()) {
                let class = &mut self.classes[number];
                let limiter = limiter.select(number, None);
                (class.is_open, class.is_rising) = (limiter.rule().is_open(), limiter.is_rising());
                if class.is_rising {
                    class.pace.waits_for_rise(now);
                }
            }
            self.queue.set_spreads(limiter.rule().spread().is_some());
            self.queue.classes(limiter.classes()).count()
        })
    }

    /// Looks at every window: sheds what has waited too long, and chooses the next one of
    /// those that are due.
    pub(super) fn next(&mut self, now: Instant) -> Next<C::Partition> {
        let has_classes = self.look_at_limit(now) > 1;
        let mut schedules = [const { Schedule::new() }; CLASSES];
        let mut is_full = [false; CLASSES];
        let mut timer: Option<Instant> = None;
        let (mut room, mut open) = (None, 0);
        let (mut is_paced, mut taken) = (false, false);
        let (mut lone, mut waiting) = (0, 0);
        let is_futile = self.merging.is_futile();
        self.classes.iter_mut().for_each(|class| class.waiting = 0);
        for (partition, window) in self.windows.iter_mut() {
            let Some(oldest) = window.oldest() else {
                continue;
            };
            let number = window.kind.class(self.sorting.as_ref());
            let class = &mut self.classes[number];
            let (kind, bounds) = (self.rules.kind(partition), self.rules.queue(partition));
            let max_wait = self.queue.longest_wait(kind, bounds.max_wait);
            if class.pace.overdue_at(oldest, max_wait) <= now {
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
            class.waiting += window.count();
            is_full[number] |= window.room() == 0;
            is_paced |= window.closes() == Close::Adaptive;
            if let Some(is_lone) = window.is_lone() {
                waiting += window.count();
                lone += window.count() * u64::from(is_lone);
            }
            let mut due = class.pace.overdue_at(oldest, max_wait);
            let mut upstream = class.upstream;
            upstream.draining = self.draining;
            if is_futile || class.is_open {
                // Windows wait for company no more than they do in front of an idle upstream.
                upstream.in_flight = 0;
            }
            match window.due(now, &upstream) {
                Due::Now(closed_by) => {
                    // Not the oldest entry: it may have to wait for its key, however many
                    // batches leave.
                    let since = window.leader().unwrap_or(oldest);
                    // A window with a backlog takes turns with the others.
                    let since = since.max(
                        window
                            .served
                            .filter(|_| self.sorting.is_some())
                            .unwrap_or(since),
                    );
                    let share = window.share();
                    let turn = Turn::new(since, self.served[usize::from(share.flow)]);
                    let due = || (partition.clone(), closed_by, window.is_lone().is_none());
                    schedules[number].add(share.priority, turn, window.cut_short(), due);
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
        let priority = schedules.iter().map(Schedule::priority).max().unwrap_or(0);
        let (mut due, mut wants) = ([const { None }; CLASSES], [None; CLASSES]);
        for (number, schedule) in schedules.into_iter().enumerate() {
            self.classes[number].is_held &= !schedule.is_empty();
            if schedule.priority() == priority
                && let Some((partition, closed_by, is_single)) = schedule.next(self.after_busy)
            {
                due[number] = Some((partition, closed_by));
                wants[number] = Some(Want {
                    is_full: is_full[number],
                    is_unmerged: is_single || self.merging.is_futile(),
                });
            }
        }
        let (is_full, awaits_permit) = (room == Some(0), due.iter().any(Option::is_some));
        // When nothing waits the very next entry matters, since it starts a linger.
        let room = room.unwrap_or(0).max(1);
        Next {
            ask: Ask::Any(wants, priority),
            sleep: Sleep {
                seen: self.seen,
                room: match awaits_permit {
                    // The next entry may be of a class that has a free permit.
                    _ if has_classes => Some(1),
                    // A window that is nearly full may wait for long, while entries join others.
                    // Each of them must not cost a look at all windows.
                    true => (!is_full).then_some(room.max(open)),
                    false => Some(room),
                },
                awaits_permit,
                timer,
                is_paced,
            },
            due,
        }
    }
}
