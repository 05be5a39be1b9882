//! `Scheduler::poll`, which scans the windows to find those that are sent next, and the time at
//! which the driver must poll again. PURE (no clock, IO or async).

use std::{hash::Hash, time::Instant};

use super::{Candidate, Scheduler, Windowing};
use crate::{
    batch::{
        Close, Held, Wait,
        schedule::discipline::{Discipline, DueInputs},
        schedule::turns::{Turn, Turns},
        settings::earlier,
        window::Due,
        window::parked::{LaneId, Ticket},
    },
    limit::Want,
};

/// Windows that only wait for a permit are parked once there are more than this many. Visiting
/// fewer costs less than keeping them in order (`window/parked.rs`).
const PARK_ABOVE: u64 = 16;

/// The result of a poll.
#[derive(Debug)]
pub(crate) struct Next<K, T> {
    /// The priority of the [permits to ask for](Scheduler::wants); `None` if no window is due.
    pub(crate) priority: Option<u8>,
    /// The entries that the driver must fail, by partition. They have been removed from their
    /// windows.
    pub(crate) overdue: Vec<(K, Vec<Held<T>>)>,
    /// When to poll again, unless an entry arrives or a batch ends earlier.
    pub(crate) timer: Option<Instant>,
    /// The number of windows that hold entries.
    pub(crate) open: u64,
    /// The fewest further entries that would fill one of those windows.
    pub(crate) room: Option<u64>,
    /// Whether one of those windows closes adaptively.
    pub(crate) is_adaptive: bool,
    /// Whether a new entry may fall under another limit than the queued ones, and so overtake them.
    pub(crate) may_be_overtaken: bool,
}

/// The sort of permit that a window needs. Only windows that need the same sort compete. Under
/// pacing, a window's first batch has a higher limit than its further ones, and must not wait
/// behind the further batches of other windows.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PermitKind {
    class: usize,
    is_unpaced: bool,
    is_scout: bool,
}

/// The due windows that compete for one sort of permit.
struct Contest<K> {
    permit: PermitKind,
    turns: Turns<(Turn, Candidate<K>)>,
    /// Whether any of the windows is full. The winner then asks for a permit as if it were full
    /// itself.
    is_full: bool,
}

impl<K: Clone + Eq + Hash, T> Scheduler<K, T> {
    /// Removes the entries that will not be sent, and chooses the next due window for each sort of
    /// permit.
    pub(crate) fn poll(&mut self, now: Instant, rules: &impl Windowing<K, T>) -> Next<K, T> {
        self.queue.set_predicts(!self.limit.sizes_batches);
        for (number, class) in &mut self.classes {
            let limit = self.limit.class(*number);
            class.discipline = Discipline::of(limit);
            class.is_rising = limit.is_rising;
            class.waiting = 0;
            if class.is_rising {
                class.throughput.waits_for_rise(now);
            }
            for (method, lateness) in &mut class.lateness {
                lateness.leavers = *self.queue.leavers(*method);
            }
        }
        let mut next = Next {
            priority: None,
            overdue: Vec::new(),
            timer: None,
            open: 0,
            room: None,
            is_adaptive: false,
            may_be_overtaken: self.limit.has_classes(),
        };
        self.prune(now, rules, &mut next);
        let contests = self.look(now, rules, &mut next);
        next.timer = earlier(next.timer, self.next_sweep(now));
        self.judge_merging(now, &mut next);
        next.priority = self.choose(rules, contests);
        if next.priority.is_some() {
            self.due_since.get_or_insert(now);
        } else {
            self.due_since = None;
            self.queue.set_denied(false);
            // No window waits for a permit, so admission should predict no wait.
            self.queue.set_spacing(None);
        }
        next
    }

    /// Visits every window that holds entries and is not parked. Returns the due windows, grouped
    /// by the sort of permit that they need.
    fn look(
        &mut self,
        now: Instant,
        rules: &impl Windowing<K, T>,
        next: &mut Next<K, T>,
    ) -> Vec<Contest<K>> {
        let mut contests: Vec<Contest<K>> = Vec::new();
        let mut tickets = Vec::new();
        // The number of windows that are parked or could be.
        let mut crowd = 0;
        for (id, lane) in self.windows.parked().lanes() {
            self.methods[id.kind].contents.add(lane.contents);
            self.classes.entry(id.class).or_default().waiting += lane.contents.entries;
            crowd += lane.contents.windows;
        }
        self.windows.visit(|place, partition, window| {
            let Some(oldest) = window.oldest() else {
                return;
            };
            let number = self.limit.class_of(window.id);
            let class = self.classes.entry(number).or_default();
            let full = class.discipline.full_entries();
            let room = window.room().min(full.saturating_sub(window.count()));
            next.room = next.room.into_iter().chain([room]).min();
            next.is_adaptive |= window.closes() == Close::Adaptive;
            class.waiting += window.count();

            let mut upstream = class.upstream;
            upstream.draining = self.is_draining || self.queue.is_flushing();
            let kind = rules.kind(partition);
            let method = &mut self.methods[kind];
            let has_max_wait = self.queue.settings_of(kind).wait == Wait::Written;
            let moment = DueInputs {
                now,
                upstream,
                is_futile: method.merging.is_futile(),
                batch_timeout: rules.timeout(partition),
                longest_hold: has_max_wait
                    .then(|| self.queue.longest_wait(kind, rules.max_wait(partition))),
            };
            let due = class.discipline.due(window, &moment, &mut next.timer);
            window.note_hold(due, self.denials);
            method.contents.add(window.contents());
            if window.has_hot_key() {
                method.hot.push(window.id);
            }
            let closed_by = match due {
                Due::Now(closed_by) => closed_by,
                Due::At(at) => {
                    next.timer = earlier(next.timer, Some(at));
                    return;
                }
                Due::Never => return,
            };

            // Rank the window by the entry that leads its next batch. Its oldest entry may be
            // blocked by its key for any number of batches.
            let horizon = class.horizon(kind, now);
            let mut since = horizon.or(window.leader()).unwrap_or(oldest);
            if self.limit.has_classes() || horizon.is_some() {
                // Count the wait from the window's last batch at the earliest, so that a backlogged
                // window takes turns with the others.
                since = since.max(window.served.unwrap_or(since));
            }
            let share = window.share();
            let flow_served = self.served[usize::from(share.flow)];
            let turn = Turn::new(since, flow_served);
            let turn = turn.with_newest(horizon.and(window.newest()));
            let permit = PermitKind {
                class: number,
                is_unpaced: class.discipline.is_unpaced(window, closed_by),
                is_scout: window.cadence.owes_scout,
            };
            let candidate = || Candidate {
                partition: partition.clone(),
                class: number,
                closed_by,
                want: Want {
                    id: window.id,
                    is_full: false,
                    is_unmerged: permit.is_unpaced || window.is_lone().is_none(),
                    is_scout: permit.is_scout,
                    is_gathered: window.closes() == Close::Fixed && window.is_lone() == Some(false),
                },
            };
            let contest = contest_of(&mut contests, permit);
            contest.is_full |= room == 0;
            contest
                .turns
                .add(share.priority, turn, window.cut_short(), || {
                    (turn, candidate())
                });

            let was_served = window.served.is_some();
            if was_served && horizon.is_some() || !class.discipline.stays_due(window, now) {
                return;
            }
            crowd += 1;
            if crowd > PARK_ABOVE {
                tickets.push(Ticket {
                    place,
                    lane: LaneId {
                        kind,
                        class: number,
                        was_served,
                    },
                    flow: share.flow,
                    flow_served,
                    // Under overload, `since` is the horizon, which does not last.
                    since: if was_served { since } else { oldest },
                    newest: window.newest().unwrap_or(oldest),
                    blocked_since: window.cadence.blocked_since(now, oldest),
                    deadline: window.front().and_then(|held| held.deadline),
                    is_full: window.room() == 0,
                    contents: window.contents(),
                });
            }
        });
        self.windows.park(&tickets);
        contests
    }

    /// Decides for each method whether its calls may skip the windows.
    fn judge_merging(&mut self, now: Instant, next: &mut Next<K, T>) {
        for (method, bypass) in self.methods.iter_mut().zip(&self.queue.bypasses) {
            let contents = std::mem::take(&mut method.contents);
            let hot = std::mem::take(&mut method.hot);
            if method.merging.look(now, contents.lone, contents.mergeable) {
                bypass.open(hot);
            } else if !method.merging.is_futile() {
                bypass.close();
            }
            next.open += contents.windows;
            next.timer = earlier(next.timer, method.merging.until());
        }
    }

    /// Makes the winners of the contests with the highest priority the new candidates. Returns that
    /// priority, or `None` if no window is due.
    fn choose(&mut self, rules: &impl Windowing<K, T>, contests: Vec<Contest<K>>) -> Option<u8> {
        for (number, class) in &mut self.classes {
            class.is_held &= contests
                .iter()
                .any(|contest| contest.permit.class == *number);
        }
        let priorities = contests.iter().map(|contest| contest.turns.priority());
        let priority = priorities.max();
        let mut winners = Vec::new();
        for contest in contests {
            if Some(contest.turns.priority()) == priority
                && let Some((turn, mut candidate)) = contest.turns.next(self.after_busy)
            {
                candidate.want.is_full = contest.is_full;
                let method = &self.methods[rules.kind(&candidate.partition)];
                candidate.want.is_unmerged |= method.merging.is_futile()
                    && !Discipline::of(self.limit.class(candidate.class)).is_paced();
                winners.push((turn, candidate));
            }
        }
        // Scouts go first, so that no other batch is sent between a batch and its scout.
        winners.sort_by_key(|(turn, candidate)| (!candidate.want.is_scout, *turn));
        self.candidates.clear();
        let winners = winners.into_iter().map(|(_, candidate)| candidate);
        self.candidates.extend(winners);
        priority
    }
}

fn contest_of<K>(contests: &mut Vec<Contest<K>>, permit: PermitKind) -> &mut Contest<K> {
    let known = contests.iter().position(|contest| contest.permit == permit);
    let place = known.unwrap_or_else(|| {
        contests.push(Contest {
            permit,
            turns: Turns::new(),
            is_full: false,
        });
        contests.len() - 1
    });
    &mut contests[place]
}
