//! The first pass of `Scheduler::poll`. It removes the calls that will not be sent, because they
//! were cancelled or have waited too long, and detects overload. PURE (no clock, IO or async).

use std::{
    hash::Hash,
    time::{Duration, Instant},
};

use super::{Next, Scheduler, Windowing};
use crate::batch::{
    Caller, Held, Unsent,
    schedule::turns::Turn,
    settings::{after, earlier},
};

/// While windows are parked, the others are pruned only this often, and not before every batch. A
/// timer is no more exact.
const PRUNE_EVERY: Duration = Duration::from_millis(1);
/// All parked windows are pruned this often, since nothing shows which of their callers have left.
/// Such calls would fill the queue behind a stalled batch.
const SWEEP_EVERY: Duration = Duration::from_millis(100);
/// The least pause between those sweeps for each parked window, which bounds their share of the CPU.
const SWEEP_PER_WINDOW: Duration = Duration::from_micros(100);

impl<K: Clone + Eq + Hash, T> Scheduler<K, T> {
    pub(super) fn prune(
        &mut self,
        now: Instant,
        rules: &impl Windowing<K, T>,
        next: &mut Next<K, T>,
    ) {
        if self.limit.take_resorted() || self.sweep_at.is_some_and(|at| at <= now) {
            self.windows.unpark_all();
        }
        if self.windows.parked().is_empty() {
            self.sweep_at = None;
            return self.prune_active(0, now, rules, next);
        }
        let (mut count, mut skipped) = (1, 0);
        if Some(now) < self.prune_at {
            (count, skipped) = (0, self.windows.active());
            next.timer = self.prune_at;
        } else {
            self.prune_at = Some(after(now, PRUNE_EVERY));
        }
        // Prune the most urgent parked windows too. If any calls were removed, further windows may
        // also have some, so repeat with twice as many.
        loop {
            let before = next.overdue.len();
            self.windows
                .unpark_chosen(|_, lane, chosen| chosen.extend(lane.urgent(count)));
            self.prune_active(skipped, now, rules, next);
            if self.windows.parked().is_empty() {
                return;
            }
            // Only now is it known whether there is overload, which decides whose turn is next.
            let pruned = self.windows.active();
            self.unpark_next_in_turn(now);
            self.prune_active(pruned, now, rules, next);
            if next.overdue.len() == before {
                return;
            }
            (count, skipped) = ((2 * count).max(1), 0);
        }
    }

    /// Returns when all parked windows must be pruned, or `None` if no window is parked.
    pub(super) fn next_sweep(&mut self, now: Instant) -> Option<Instant> {
        let lanes = self.windows.parked().lanes();
        let windows: u64 = lanes.map(|(_, lane)| lane.contents.windows).sum();
        let pause = SWEEP_PER_WINDOW.saturating_mul(u32::try_from(windows).unwrap_or(u32::MAX));
        (windows > 0).then(|| {
            *self
                .sweep_at
                .get_or_insert(after(now, pause.max(SWEEP_EVERY)))
        })
    }

    /// Unparks the window of each lane that `look` would rank first.
    fn unpark_next_in_turn(&mut self, now: Instant) {
        let served = |flow: u8| self.served[usize::from(flow)];
        self.windows.unpark_chosen(|id, lane, chosen| {
            let class = self.classes.get(&id.class);
            let first = match class.and_then(|class| class.horizon(id.kind, now)) {
                None => lane.next_in_turn(),
                Some(_) if id.was_served => return chosen.extend(lane.all()),
                Some(horizon) => lane
                    .newest_of_flows()
                    .map(|(flow, (newest, place))| {
                        let turn = Turn::new(horizon, served(flow));
                        (turn.with_newest(Some(newest)), place)
                    })
                    .min()
                    .map(|(_, place)| place),
            };
            chosen.extend(first);
        });
    }

    /// Prunes the windows that are not parked, except for the first `skipped`.
    fn prune_active(
        &mut self,
        skipped: usize,
        now: Instant,
        rules: &impl Windowing<K, T>,
        next: &mut Next<K, T>,
    ) {
        self.windows.visit_after(skipped, |_, partition, window| {
            let Some(oldest) = window.oldest() else {
                return;
            };
            let number = self.limit.class_of(window.id);
            let class = self.classes.entry(number).or_default();
            let method = rules.kind(partition);
            let is_patient = self.queue.is_patient(method);
            let waited = window.waits();
            let mut gone = Vec::new();

            window.is_late = false;
            // Check lateness only for patient kinds and paced classes. Any other call is shed on
            // arrival if its predicted wait is too long, so it does not wait until it is late.
            if (is_patient || class.discipline.is_paced()) && class.is_backlogged(window) {
                let lateness = class.lateness.entry(method).or_default();
                window.is_late = window.front().is_some_and(|held| lateness.judge(now, held));
                gone = window.take_front_while(|held: &Held<T>| {
                    rules.caller(&held.entry, now) == Caller::Left
                        || is_patient && lateness.is_hopeless(now, held)
                });
                if !gone.is_empty() {
                    window.is_late = window.front().is_some_and(|held| lateness.judge(now, held));
                }
            }

            let max_wait = self.queue.longest_wait(method, rules.max_wait(partition));
            let since = window.cadence.blocked_since(now, oldest);
            let overdue_at = |arrived: Instant, swept: Option<Instant>| {
                let at = class.throughput.overdue_at(since.max(arrived), max_wait);
                swept.map_or(at, |swept| at.max(after(swept, max_wait)))
            };
            if overdue_at(oldest, window.swept) <= now {
                if is_patient {
                    window.swept = Some(now);
                    gone.extend(window.abandoned(now, |entry| rules.caller(entry, now)));
                } else {
                    gone.extend(window.overdue(now, max_wait));
                }
            }
            next.timer = earlier(
                next.timer,
                window
                    .oldest()
                    .map(|oldest| overdue_at(oldest, window.swept)),
            );
            if !gone.is_empty() {
                self.queue.dequeued(method, waited - window.waits());
                let dropped = count(now, &gone, |entry| rules.caller(entry, now));
                let longest_wait = now.saturating_duration_since(oldest);
                let unsent = window.settle_hold(dropped, longest_wait, self.denials);
                self.queue.unsent(method).add(number, unsent);
                next.overdue.push((partition.clone(), gone));
            }
        });
        if !next.overdue.is_empty() {
            self.windows.taken();
        }
    }
}

/// Counts the removed calls by the outcome that their callers see: expired, cancelled or shed.
fn count<T>(now: Instant, gone: &[Held<T>], caller: impl Fn(&T) -> Caller) -> Unsent {
    let mut calls = Unsent::default();
    for held in gone {
        if held.deadline.is_some_and(|deadline| deadline <= now) {
            calls.expired += 1;
        } else if caller(&held.entry) == Caller::Left {
            calls.cancelled += 1;
        } else {
            calls.shed += 1;
        }
    }
    calls
}
