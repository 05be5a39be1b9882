//! Sorts partitions into classes, each of which has a limit of its own. PURE.
//!
//! Each method has its own classes, so its latency and its refusals hold up no other. Partitions that
//! wait in one queue upstream have similar latencies. So one that is answered far sooner than the others
//! of its method does not wait behind them there, and should not here: it moves to the next tier. It
//! moves back once it is nearly as slow as those that it left.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Profile,
    rule::{Outcome, Sample},
};

/// The classes of one method. The first is the slowest, and has every partition of which nothing is known.
const TIERS: usize = 4;
/// The most partitions of a method that are remembered.
const MAX_PARTITIONS: usize = 1_024;
/// A partition moves to a quicker tier if the others in its tier are slower by more than this
/// factor.
const APART: f64 = 3.0;
/// A partition moves back to a slower tier if that tier's mean latency is below this multiple of
/// its own.
const ALIKE: f64 = 1.5;
/// A partition moves to a quicker tier on its very first reply if the tier's last two replies were
/// slower by this factor: each further call would wait behind them.
const FAR_APART: u32 = 6;
/// Initial number of replies after which a partition is judged. The number doubles each time the
/// partition moves back, so that a partition near the threshold seldom moves.
const REPLIES: u32 = 4;
/// Cap on the number of replies after which a partition is judged.
const MAX_REPLIES: u32 = 256;
/// Number of shortcuts that are ignored in judging a partition, after each of its replies that did
/// the work.
const SHORTCUTS_LEFT_OUT: u32 = 16;
/// For how long a quota error, or a success, says something about its partition.
const RECENT: Duration = Duration::from_secs(1);

/// A partition as the limit knows it: the number of its method, and its hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionId {
    method: u64,
    partition: u64,
    has_cheap_entries: bool,
    pub(super) profile: Option<Profile>,
    /// Its batches cost what one call does, so the limit neither counts nor bounds their entries.
    pub(crate) merges_equal: bool,
}

impl PartitionId {
    /// The id for batches that come from no method's window.
    pub(crate) const APART: Self = Self::new(u16::MAX as u64, 0);

    pub(crate) const fn new(method: u64, partition: u64) -> Self {
        Self {
            method,
            partition,
            has_cheap_entries: false,
            profile: None,
            merges_equal: false,
        }
    }

    pub(crate) const fn with_cheap_entries(self, has_cheap_entries: bool) -> Self {
        Self {
            has_cheap_entries,
            ..self
        }
    }

    pub(crate) const fn with_profile(self, profile: Option<Profile>) -> Self {
        Self { profile, ..self }
    }

    pub(crate) const fn with_merges_equal(self, merges_equal: bool) -> Self {
        Self {
            merges_equal,
            ..self
        }
    }

    pub(crate) const fn partition(self) -> u64 {
        self.partition
    }

    /// Its class under a limit with this `sorting`; without one, all partitions share a class.
    pub(crate) fn class(self, sorting: Option<&Sorting>) -> usize {
        sorting.map_or(0, |sorting| self.first_class() + sorting.tier_of(self))
    }

    /// A method starts afresh when a reload declares its entries cheap.
    const fn first_class(self) -> usize {
        (2 * self.method as usize + self.has_cheap_entries as usize) * TIERS
    }
}

/// The number of the method that this class belongs to.
pub(super) const fn method_of(class: usize) -> u64 {
    (class / TIERS / 2) as u64
}

/// Whether the entries of this class are declared cheap.
pub(super) const fn has_cheap_entries(class: usize) -> bool {
    class / TIERS % 2 == 1
}

/// The tiers of the partitions that have moved. Clones are cheap, and do not change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sorting(Arc<BTreeMap<PartitionId, usize>>);

impl Sorting {
    fn tier_of(&self, id: PartitionId) -> usize {
        self.0.get(&id).copied().unwrap_or(0)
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
    /// Its replies in `tier` since it was last judged, and those of all tiers at that time.
    /// The tier is `None` before its first reply.
    tier: Option<usize>,
    own: Sum,
    before: [Sum; TIERS],
    needed: u32,
    last: Instant,
    /// The number of further shortcuts that are left out.
    left_out: u32,
}

/// The partitions of one method.
#[derive(Debug, Default)]
struct Method {
    seen: BTreeMap<PartitionId, Seen>,
    sums: [Sum; TIERS],
    /// The two latest latencies of each tier.
    latest: [[Duration; 2]; TIERS],
    /// The partition that was last refused, and when another last succeeded.
    refused: Option<PartitionId>,
    spared: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Tiers {
    pub(super) sorting: Sorting,
    /// By their first class.
    methods: BTreeMap<usize, Method>,
}

impl Tiers {
    /// Learns from a reply in `class`. Returns its outcome for that class: the quota errors of one
    /// partition are no congestion while others get none.
    pub(super) fn learn(
        &mut self,
        (id, class): (PartitionId, usize),
        now: Instant,
        rtt: Duration,
        outcome: Outcome,
        may_have_queued: bool,
    ) -> Outcome {
        let method = self.methods.entry(id.first_class()).or_default();
        if outcome == Outcome::Exhausted && method.is_over_quota(id, now) {
            return Outcome::Unavailable;
        }
        if outcome != Outcome::Success {
            return outcome;
        }
        if method.refused != Some(id) {
            method.spared = Some(now);
        }
        let tier = class % TIERS;
        method.sums[tier].add(rtt);
        if method.seen.len() >= MAX_PARTITIONS {
            method.forget_older_half(&mut self.sorting);
        }
        if self.sorting.tier_of(id) == tier {
            let next = method.judge(id, tier, now, rtt);
            // In one queue, latencies differ with its length, and say nothing of partitions.
            if next < tier || next > tier && !may_have_queued {
                Arc::make_mut(&mut self.sorting.0).insert(id, next);
            }
        }
        method.latest[tier] = [rtt, method.latest[tier][0]];
        outcome
    }

    /// Learns from a success that skipped the work. A partition that gets no others is a quicker kind of call.
    pub(super) fn learn_shortcut(
        &mut self,
        (id, class): (PartitionId, usize),
        sample: &Sample,
        may_have_queued: bool,
    ) {
        let left_out = self.seen_mut(id).map_or(0, |seen| seen.left_out);
        if left_out == 0 {
            self.learn(
                (id, class),
                sample.now,
                sample.rtt(),
                sample.outcome,
                may_have_queued,
            );
        }
        if let Some(seen) = self.seen_mut(id) {
            seen.left_out = left_out.saturating_sub(1);
        }
    }

    fn seen_mut(&mut self, id: PartitionId) -> Option<&mut Seen> {
        self.methods.get_mut(&id.first_class())?.seen.get_mut(&id)
    }
}

impl Method {
    /// Whether a refusal of this partition concerns it alone.
    fn is_over_quota(&mut self, id: PartitionId, now: Instant) -> bool {
        let is_again = self.refused.replace(id) == Some(id);
        let others_succeed = self.spared.is_some_and(|at| now - at < RECENT);
        let has_never_succeeded = !self.seen.contains_key(&id);
        if self.seen.len() <= 1 && !has_never_succeeded {
            return false;
        }
        has_never_succeeded || is_again && others_succeed
    }

    /// Returns the tier in which a partition belongs after a reply in `tier`.
    fn judge(&mut self, id: PartitionId, tier: usize, now: Instant, rtt: Duration) -> usize {
        let (sums, quicker) = (self.sums, (tier + 1).min(TIERS - 1));
        let is_far_apart = self.latest[tier]
            .iter()
            .all(|other| *other > rtt * FAR_APART);
        let seen = self.seen.entry(id).or_insert_with(|| Seen {
            tier: None,
            own: Sum::default(),
            before: sums,
            needed: REPLIES,
            last: now,
            left_out: 0,
        });
        seen.last = now;
        seen.left_out = SHORTCUTS_LEFT_OUT;
        let mut next = tier;
        if seen.tier.is_none() && is_far_apart {
            next = quicker;
        } else if seen.tier == Some(tier) {
            seen.own.add(rtt);
            let is_due = seen.own.replies >= seen.needed.into();
            let Some(own) = seen.own.mean().filter(|_| is_due) else {
                return tier;
            };
            let since = |tier: usize| sums[tier].without(seen.before[tier]);
            let peers = since(tier).without(seen.own).mean();
            let slower = (0..tier)
                .rev()
                .find_map(|slower| Some((slower, since(slower).mean()?)));
            match (peers, slower) {
                (None, None) => return tier,
                (Some(peers), _) if peers > APART * own => next = quicker,
                (_, Some((slower, mean))) if mean < ALIKE * own => {
                    next = slower;
                    seen.needed = (2 * seen.needed).min(MAX_REPLIES);
                }
                _ => {}
            }
        }
        seen.tier = Some(next);
        seen.own = Sum::default();
        seen.before = sums;
        next
    }

    fn forget_older_half(&mut self, sorting: &mut Sorting) {
        let mut times: Vec<_> = self.seen.values().map(|seen| seen.last).collect();
        let (_, &mut median, _) = times.select_nth_unstable(MAX_PARTITIONS / 2);
        let tiers = Arc::make_mut(&mut sorting.0);
        for (id, _) in self.seen.extract_if(.., |_, seen| seen.last <= median) {
            tiers.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class_of(partitions: &Tiers, id: PartitionId) -> usize {
        id.class(Some(&partitions.sorting))
    }

    fn reply(partitions: &mut Tiers, id: PartitionId, millis: u64, outcome: Outcome) -> Outcome {
        let rtt = Duration::from_millis(millis);
        partitions.learn(
            (id, class_of(partitions, id)),
            Instant::now(),
            rtt,
            outcome,
            false,
        )
    }

    #[test]
    fn a_quick_kind_leaves_and_returns_once_it_queues_with_the_others() {
        let (mut partitions, slow, quick) = (
            Tiers::default(),
            PartitionId::new(0, 0),
            PartitionId::new(0, 1),
        );
        for (millis, class) in [(50, 0), (5, 1), (50, 1), (90, 0)] {
            for _ in 0..20 {
                reply(&mut partitions, slow, 100, Outcome::Success);
                reply(&mut partitions, quick, millis, Outcome::Success);
            }
            assert_eq!(
                [slow, quick].map(|id| class_of(&partitions, id)),
                [0, class]
            );
        }
    }

    #[test]
    fn partitions_that_come_once_follow_their_method_in_bounded_memory() {
        let mut partitions = Tiers::default();
        for token in 0..5_000 {
            reply(
                &mut partitions,
                PartitionId::new(0, token),
                100,
                Outcome::Success,
            );
            reply(
                &mut partitions,
                PartitionId::new(1, token),
                5,
                Outcome::Success,
            );
        }
        let [slow, quick] =
            [0, 1].map(|method| class_of(&partitions, PartitionId::new(method, u64::MAX)));
        assert_ne!(slow, quick);
        assert!(
            partitions
                .methods
                .values()
                .all(|method| method.seen.len() <= MAX_PARTITIONS)
        );
    }

    #[test]
    fn quota_errors_are_congestion_unless_another_kind_is_spared() {
        let mut partitions = Tiers::default();
        let mut reply =
            |tenant, outcome| reply(&mut partitions, PartitionId::new(0, tenant), 10, outcome);
        for outcome in [
            Outcome::Success,
            Outcome::Exhausted,
            Outcome::Success,
            Outcome::Exhausted,
        ] {
            assert_eq!(reply(0, outcome), outcome);
        }
        reply(1, Outcome::Success);
        assert_ne!(reply(0, Outcome::Exhausted), Outcome::Exhausted);
    }
}
