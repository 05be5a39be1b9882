//! Assigns partitions to *classes*, each of which has its own limit. The limiter feeds replies in,
//! and the scheduler reads the resulting `Sorting`. PURE.
//!
//! Each method has its own classes, so its latency and its rejections do not hold up other methods.
//! A method's classes are its *tiers*, ordered from slowest to quickest. This applies only to rules
//! that provide `Rule::for_other_kinds`; under any other rule, all calls share one class.
//!
//! Partitions that wait in the same queue at the upstream have similar latencies. A partition that
//! is answered far sooner than the others in its tier does not queue behind them at the upstream,
//! so it should not do so in ferry either. It moves to the next tier, and moves back once it is
//! nearly as slow as the tier that it left. For example, beside partitions that take 100 ms, a
//! partition moves to the next tier below 33 ms, and back above 67 ms.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    Profile,
    rule::{Outcome, Sample},
};

/// Number of tiers for each method. Tier 0 is the slowest, and new partitions start there.
const TIERS: usize = 4;
/// Maximum number of partitions that are tracked for each method. At this number, the half with the
/// oldest replies is forgotten.
const MAX_PARTITIONS: usize = 1_024;
/// A partition moves to a quicker tier if the others in its tier are slower by more than this
/// factor.
const APART: f64 = 3.0;
/// A partition moves back to a slower tier if that tier's mean latency is below this multiple of
/// its own.
const ALIKE: f64 = 1.5;
/// A partition moves to a quicker tier on its very first reply if the tier's last two replies were
/// slower by more than this factor. Otherwise each of its further calls would wait behind the slow
/// ones.
const FAR_APART: u32 = 6;
/// Initial number of replies after which a partition is judged. The number doubles each time the
/// partition moves back, so that a partition near the threshold seldom moves.
const REPLIES: u32 = 4;
/// Cap on the number of replies after which a partition is judged.
const MAX_REPLIES: u32 = 256;
/// Number of shortcuts (replies that skipped the upstream's work) that are ignored in judging a
/// partition, after each of its replies that did the work.
const SHORTCUTS_LEFT_OUT: u32 = 16;
/// How long another partition's success counts as evidence that a quota error concerns only the
/// rejected partition.
const RECENT: Duration = Duration::from_secs(1);

/// Identifies a partition to the limiter, by its method's number and its hash. It also carries the
/// method's settings that affect the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionId {
    method: u64,
    partition: u64,
    has_cheap_entries: bool,
    pub(super) profile: Option<Profile>,
    /// The method merges only equal requests. A batch then costs the same as one call, so the
    /// limiter neither counts nor bounds its entries.
    pub(crate) merges_equal: bool,
}

impl PartitionId {
    /// The id for batches that do not come from a window. It keeps their latencies apart from those
    /// of any method.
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

    /// Returns the number of this partition's class under `sorting`. With `None`, all partitions
    /// share class 0.
    pub(crate) fn class(self, sorting: Option<&Sorting>) -> usize {
        sorting.map_or(0, |sorting| self.first_class() + sorting.tier_of(self))
    }

    /// Returns the class of tier 0 of this partition's method. A method has one set of tiers with
    /// `cheap_entries` and one without, so it starts afresh when a reload declares its entries
    /// cheap.
    const fn first_class(self) -> usize {
        (2 * self.method as usize + self.has_cheap_entries as usize) * TIERS
    }
}

/// Returns the number of the method that `class` belongs to.
pub(super) const fn method_of(class: usize) -> u64 {
    (class / TIERS / 2) as u64
}

/// Returns whether the entries of `class` are declared cheap.
pub(super) const fn has_cheap_entries(class: usize) -> bool {
    class / TIERS % 2 == 1
}

/// The tier of each partition that has moved; all others are in tier 0. A clone is a cheap
/// snapshot, which later moves do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

    /// Returns the mean latency in seconds, or `None` for fewer than two replies, since one slow
    /// reply may be an outlier.
    fn mean(self) -> Option<f64> {
        (self.replies > 1).then(|| self.seconds / self.replies as f64)
    }
}

/// The history of one partition.
#[derive(Debug)]
struct Seen {
    /// The tier in which the partition was placed when it was last judged. `None` before its first
    /// reply.
    tier: Option<usize>,
    /// The partition's own replies since it was last judged.
    own: Sum,
    /// The method's `sums` when the partition was last judged.
    before: [Sum; TIERS],
    /// The number of replies after which the partition is judged again.
    needed: u32,
    last: Instant,
    /// The number of further shortcuts to ignore.
    left_out: u32,
}

/// The partitions of one method.
#[derive(Debug, Default)]
struct Method {
    seen: BTreeMap<PartitionId, Seen>,
    sums: [Sum; TIERS],
    /// The two latest latencies of each tier.
    latest: [[Duration; 2]; TIERS],
    /// The partition that most recently got RESOURCE_EXHAUSTED.
    refused: Option<PartitionId>,
    /// When a partition other than `refused` last succeeded.
    spared: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Tiers {
    pub(super) sorting: Sorting,
    /// Keyed by the class of each method's tier 0.
    methods: BTreeMap<usize, Method>,
}

impl Tiers {
    /// Learns from a reply to partition `id` in `class`, and may move the partition to another
    /// tier. Returns the outcome that the class's rule should see. That is `Unavailable` instead of
    /// `Exhausted` if only this partition is over its quota, because such an error is not
    /// congestion.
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
            // Do not move a partition to a quicker tier if its batch may have queued behind others.
            // The latency then reflects the queue's length, and not the partition.
            if next < tier || next > tier && !may_have_queued {
                Arc::make_mut(&mut self.sorting.0).insert(id, next);
            }
        }
        method.latest[tier] = [rtt, method.latest[tier][0]];
        outcome
    }

    /// Learns from a success that skipped the upstream's work. Such replies are ignored for a while
    /// after a reply that did the work. A partition that gets only shortcuts is a quicker kind of
    /// call, and is judged by them.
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
    /// Records that partition `id` got RESOURCE_EXHAUSTED, and returns whether the error concerns
    /// only that partition. It does if the partition has never succeeded, or if it also got the
    /// previous such error and another partition has recently succeeded.
    fn is_over_quota(&mut self, id: PartitionId, now: Instant) -> bool {
        let is_again = self.refused.replace(id) == Some(id);
        let others_succeed = self.spared.is_some_and(|at| now - at < RECENT);
        let has_never_succeeded = !self.seen.contains_key(&id);
        if self.seen.len() <= 1 && !has_never_succeeded {
            return false;
        }
        has_never_succeeded || is_again && others_succeed
    }

    /// Records a reply in `tier`, and returns the tier in which the partition belongs.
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
