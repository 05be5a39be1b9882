//! Sorts kinds of call into classes, each of which has a limit of its own. PURE.
//!
//! Kinds that wait in one queue upstream have similar latencies. So a kind that is answered far
//! sooner than the others of its class does not wait behind them there, and should not here: it
//! moves to the next class. It moves back once it is nearly as slow as those that it left.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::rule::Outcome;

/// The most classes by latency. The first is the slowest, and has every kind of which nothing is known.
const BY_LATENCY: usize = 4;
/// The class of all kinds with cheap entries (`paced.rs`). No kind moves into it or out of it.
pub(crate) const CHEAP: usize = BY_LATENCY;
/// The most classes in all.
pub(crate) const CLASSES: usize = CHEAP + 1;
/// The most kinds that are remembered.
const MAX_KINDS: usize = 1_024;
/// A kind leaves others that are slower by the first factor, and returns below the second.
const APART: f64 = 3.0;
const ALIKE: f64 = 1.5;
/// Its very first reply is enough if the last two of the others were slower by this factor: each further
/// one would wait behind them.
const FAR_APART: u32 = 6;
/// A kind is judged after so many replies. The number doubles each time it moves back, up to the
/// second, so that a kind near the threshold seldom moves.
const REPLIES: u32 = 4;
const MAX_REPLIES: u32 = 256;
/// For how long a quota error, or a success, says something about its kind.
const RECENT: Duration = Duration::from_secs(1);

/// A kind of call: the number of its method, and a hash of its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    method: u64,
    /// `None` stands for all partitions that were not judged by themselves.
    partition: Option<u64>,
    has_cheap_entries: bool,
}

impl Kind {
    pub(crate) const fn new(method: u64, partition: u64) -> Self {
        let partition = Some(partition);
        Self {
            method,
            partition,
            has_cheap_entries: false,
        }
    }

    pub(crate) const fn with_cheap_entries(self, has_cheap_entries: bool) -> Self {
        Self {
            has_cheap_entries,
            ..self
        }
    }

    /// Its class under a limit with this `sorting`, if that is known.
    pub(crate) fn class(self, sorting: Option<&Sorting>) -> usize {
        if self.has_cheap_entries {
            return CHEAP;
        }
        sorting.map_or(0, |sorting| sorting.class_of(self))
    }

    const fn whole_method(self) -> Self {
        let partition = None;
        Self { partition, ..self }
    }
}

/// The classes of the kinds that have moved. Clones are cheap, and do not change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sorting(Arc<BTreeMap<Kind, usize>>);

impl Sorting {
    pub(crate) fn class_of(&self, kind: Kind) -> usize {
        let of_method = || self.0.get(&kind.whole_method());
        self.0.get(&kind).or_else(of_method).copied().unwrap_or(0)
    }
}

/// A number of replies, and the sum of their latencies.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    replies: u64,
    seconds: f64,
}

impl Sum {
    const fn add(&mut self, rtt: Duration) {
        self.replies += 1;
        self.seconds += rtt.as_secs_f64();
    }

    const fn without(self, part: Self) -> Self {
        Self {
            replies: self.replies - part.replies,
            seconds: self.seconds - part.seconds,
        }
    }

    /// One slow reply is an accident.
    fn mean(self) -> Option<f64> {
        (self.replies > 1).then(|| self.seconds / self.replies as f64)
    }
}

#[derive(Debug)]
struct Seen {
    /// Its replies in `class` since it was last judged, and those of all classes at that time.
    /// The class is [`CLASSES`] before its first reply.
    class: usize,
    own: Sum,
    before: [Sum; CLASSES],
    needed: u32,
    last: Instant,
    exhausted: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Kinds {
    pub(super) sorting: Sorting,
    first: Option<Kind>,
    seen: BTreeMap<Kind, Seen>,
    sums: [Sum; CLASSES],
    /// The two latest latencies of each class.
    latest: [[Duration; 2]; CLASSES],
    /// When a kind without recent quota errors last succeeded, in each class.
    spared: [Option<Instant>; CLASSES],
}

impl Kinds {
    /// Learns from a reply in `class`. Returns its outcome for that class: the quota errors of one
    /// kind are no congestion while other kinds get none.
    pub(super) fn learn(
        &mut self,
        (kind, class): (Kind, usize),
        now: Instant,
        rtt: Duration,
        outcome: Outcome,
    ) -> Outcome {
        // The only kind there is has none to be compared with.
        if *self.first.get_or_insert(kind) == kind
            && self.seen.is_empty()
            && outcome == Outcome::Success
        {
            (self.spared[class], self.latest[class]) = (Some(now), [rtt, self.latest[class][0]]);
            return outcome;
        }
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at < RECENT);
        let seen = self.seen(kind, now);
        let was_exhausted = is_recent(seen.exhausted);
        match outcome {
            Outcome::Exhausted => {
                seen.exhausted = Some(now);
                if was_exhausted && is_recent(self.spared[class]) {
                    return Outcome::Failed;
                }
            }
            Outcome::Success => {
                if !was_exhausted {
                    self.spared[class] = Some(now);
                }
                self.sums[class].add(rtt);
                self.judge(kind.whole_method(), class, now, rtt);
                self.judge(kind, class, now, rtt);
                self.latest[class] = [rtt, self.latest[class][0]];
            }
            _ => {}
        }
        outcome
    }

    fn judge(&mut self, kind: Kind, class: usize, now: Instant, rtt: Duration) {
        if class == CHEAP || self.sorting.class_of(kind) != class {
            return;
        }
        let sums = self.sums;
        let is_far_apart = self.latest[class].iter().all(|it| *it > rtt * FAR_APART);
        let seen = self.seen(kind, now);
        let mut next = class;
        if seen.class == CLASSES && is_far_apart {
            next = (class + 1).min(BY_LATENCY - 1);
        } else if seen.class == class {
            seen.own.add(rtt);
            let since = |class: usize| sums[class].without(seen.before[class]);
            let peers = since(class).without(seen.own).mean();
            let slower = (0..class)
                .rev()
                .find_map(|it| Some((it, since(it).mean()?)));
            let is_due = seen.own.replies >= seen.needed.into();
            let Some(own) = seen.own.mean().filter(|_| is_due) else {
                return;
            };
            match (peers, slower) {
                (None, None) => return,
                (Some(peers), _) if peers > APART * own => next = (class + 1).min(BY_LATENCY - 1),
                (_, Some((slower, mean))) if mean < ALIKE * own => {
                    (next, seen.needed) = (slower, (2 * seen.needed).min(MAX_REPLIES));
                }
                _ => {}
            }
        }
        (seen.class, seen.own, seen.before) = (next, Sum::default(), sums);
        if next != class {
            Arc::make_mut(&mut self.sorting.0).insert(kind, next);
        }
    }

    fn seen(&mut self, kind: Kind, now: Instant) -> &mut Seen {
        if self.seen.len() >= MAX_KINDS {
            self.forget_older_half();
        }
        let seen = self.seen.entry(kind).or_insert_with(|| Seen {
            class: CLASSES,
            own: Sum::default(),
            before: Default::default(),
            needed: REPLIES,
            last: now,
            exhausted: None,
        });
        seen.last = now;
        seen
    }

    fn forget_older_half(&mut self) {
        let mut times: Vec<_> = self.seen.values().map(|seen| seen.last).collect();
        let (_, &mut median, _) = times.select_nth_unstable(MAX_KINDS / 2);
        self.seen.retain(|_, seen| seen.last > median);
        Arc::make_mut(&mut self.sorting.0).retain(|kind, _| self.seen.contains_key(kind));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(kinds: &mut Kinds, kind: Kind, millis: u64, outcome: Outcome) -> Outcome {
        let class = kinds.sorting.class_of(kind);
        kinds.learn(
            (kind, class),
            Instant::now(),
            Duration::from_millis(millis),
            outcome,
        )
    }

    #[test]
    fn a_quick_kind_leaves_and_returns_once_it_queues_with_the_others() {
        let (mut kinds, slow, quick) = (Kinds::default(), Kind::new(0, 0), Kind::new(0, 1));
        for (millis, class) in [(50, 0), (5, 1), (50, 1), (90, 0)] {
            for _ in 0..20 {
                reply(&mut kinds, slow, 100, Outcome::Success);
                reply(&mut kinds, quick, millis, Outcome::Success);
            }
            assert_eq!(
                [slow, quick].map(|it| kinds.sorting.class_of(it)),
                [0, class]
            );
        }
    }

    #[test]
    fn partitions_that_come_once_follow_their_method_in_bounded_memory() {
        let mut kinds = Kinds::default();
        for token in 0..5_000 {
            reply(&mut kinds, Kind::new(0, token), 100, Outcome::Success);
            reply(&mut kinds, Kind::new(1, token), 5, Outcome::Success);
        }
        assert_eq!(
            [0, 1].map(|it| kinds.sorting.class_of(Kind::new(it, u64::MAX))),
            [0, 1]
        );
        assert!(kinds.seen.len() <= MAX_KINDS);
    }

    #[test]
    fn quota_errors_are_congestion_unless_another_kind_is_spared() {
        let (mut kinds, now) = (Kinds::default(), Instant::now());
        let mut reply = |it, outcome| kinds.learn((Kind::new(0, it), 0), now, RECENT, outcome);
        for outcome in [Outcome::Exhausted, Outcome::Success, Outcome::Exhausted] {
            assert_eq!(reply(0, outcome), outcome);
        }
        reply(1, Outcome::Success);
        assert_eq!(reply(0, Outcome::Exhausted), Outcome::Failed);
    }
}
