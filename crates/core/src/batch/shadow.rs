//! The batches that calls would have made if they had been batched. PURE: it keeps a clock
//! of its own, which its arguments move, and returns data.
//!
//! The windows are the real ones, with their bounds, keys, deadlines and partitions. The
//! upstream is modelled: a batch is in flight for as long as one call of its kind has taken
//! lately, since a Raft proposal costs one round trip whatever its size. A fixed limit
//! bounds the batches in flight. If the limit would be found while running, the model has
//! none: its windows never wait for a permit, so under a load that makes real ones wait,
//! real batches are larger. Callers are assumed to wait for their answers.
//!
//! The model catches up with the time, moment by moment, whenever something arrives. So it
//! needs no timer, and costs the calls that it observes nothing.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fmt,
    hash::Hash,
    time::{Duration, Instant},
};

use super::{
    Weight, WindowSettings,
    latency::{Latency, LatencyEstimate},
    pace::{Pace, UpstreamState},
    partitions::{PartitionLimit, Partitions},
    settings::earlier,
    window::{Caller, ClosedBy, Due, Held, Sealed, Window},
};

/// A call that has waited for so long counts as expired; no linger is as long. Under a fixed limit
/// more may come than the modelled batches take, and nothing slows their callers down.
const LONGEST_WAIT: Duration = Duration::from_secs(15);

/// One observed call, without its bytes.
#[derive(Clone, Debug)]
pub struct ShadowCall {
    /// What it would have added to a batch.
    pub weight: Weight,
    /// When its caller stops waiting.
    pub deadline: Option<Instant>,
    /// Hashes of the keys that may occur only once in a batch.
    pub keys: Box<[u64]>,
}

/// A batch that would have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShadowBatch {
    /// The calls in it; 0 if all of them had expired.
    pub calls: usize,
    /// The entries of these calls.
    pub entries: u32,
    /// What would have closed its window.
    pub closed_by: ClosedBy,
    /// Calls that would have run out of time in the window.
    pub expired: usize,
}

/// Returns what bounds the number of partitions like the given one.
pub type PartitionLimitOf<K> = Box<dyn Fn(&K) -> Option<PartitionLimit<K>> + Send>;

/// The rules by which a shadow forms batches.
pub struct ShadowRules<K> {
    /// The bounds of a partition's window.
    pub window: Box<dyn Fn(&K) -> WindowSettings + Send>,
    /// What bounds the number of partitions.
    pub partition_limit: PartitionLimitOf<K>,
    /// The kind of a partition, as a small number; some kinds take longer than others.
    pub kind: Box<dyn Fn(&K) -> usize + Send>,
    /// The most batches in flight, if that is fixed.
    pub limit: Option<usize>,
}

impl<K> fmt::Debug for ShadowRules<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShadowRules")
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// The windows in which the observed calls would have waited.
#[derive(Debug)]
pub struct Shadow<K> {
    rules: ShadowRules<K>,
    partitions: Partitions<K, ShadowCall>,
    /// When each batch in flight ends and when it was sent; the one that ends next comes first.
    in_flight: BinaryHeap<Reverse<(Instant, Instant)>>,
    /// By kind; a kind past the end has not been answered yet.
    latencies: Vec<Latency>,
    pace: Pace,
    last_sent: Option<Instant>,
    now: Instant,
    /// Nothing is due before this moment.
    wake: Option<Instant>,
}

impl<K: Clone + Eq + Hash> Shadow<K> {
    /// A shadow that has observed nothing yet, at `now`.
    #[must_use]
    pub fn new(rules: ShadowRules<K>, now: Instant) -> Self {
        Self {
            rules,
            partitions: Partitions::default(),
            in_flight: BinaryHeap::new(),
            latencies: Vec::new(),
            pace: Pace::default(),
            last_sent: None,
            now,
            wake: None,
        }
    }

    /// Adds a call that was passed on and would have been an entry. Batches that would have
    /// left by `now` go to `left`. Returns whether the call would have left alone, because
    /// its partition would have found no room.
    pub fn arrived(
        &mut self,
        now: Instant,
        partition: K,
        call: ShadowCall,
        left: &mut impl FnMut(&K, ShadowBatch),
    ) -> bool {
        self.advance(now, left);
        let owner = match self.partitions.window_mut(&partition) {
            Some(_) => (partition, false),
            None => {
                let rules = &self.rules;
                self.partitions
                    .open(partition, &rules.partition_limit, |of| {
                        Window::new((rules.window)(of))
                    })
            }
        };
        let (owner, overflow) = owner;
        let upstream = self.upstream();
        let window = self.partitions.window_mut(&owner);
        let window = window.expect("it was found, or opened");
        window.push(Held {
            weight: call.weight,
            arrived: self.now,
            deadline: call.deadline,
            entry: call,
        });
        // Nothing has changed for the other windows.
        match window.due(self.now, &upstream) {
            Due::Never => {}
            Due::At(at) => self.wake = earlier(self.wake, Some(at)),
            Due::Now(_) => self.settle(left),
        }
        overflow
    }

    /// Learns how long a call of this kind took that was passed on.
    pub fn answered(&mut self, kind: usize, latency: Duration) {
        if self.latencies.len() <= kind {
            self.latencies.resize_with(kind + 1, Latency::default);
        }
        self.latencies[kind].learn(latency);
    }

    /// Moves the clock forward to `now`.
    pub fn advance(&mut self, now: Instant, left: &mut impl FnMut(&K, ShadowBatch)) {
        while let Some(wake) = self.wake.filter(|wake| *wake <= now) {
            self.now = self.now.max(wake);
            while let Some(&Reverse((ends, sent))) = self.in_flight.peek() {
                if ends > self.now {
                    break;
                }
                self.in_flight.pop();
                self.pace.finished(ends, sent);
            }
            self.settle(left);
        }
        self.now = self.now.max(now);
    }

    /// Lets everything leave that still waits.
    pub fn drain(&mut self, now: Instant, left: &mut impl FnMut(&K, ShadowBatch)) {
        self.advance(now, left);
        let now = self.now;
        for (owner, window) in self.partitions.iter_mut() {
            while !window.is_empty() {
                left(owner, seal(window, now, ClosedBy::Drain).0);
            }
        }
    }

    fn upstream(&self) -> UpstreamState {
        UpstreamState {
            in_flight: u32::try_from(self.in_flight.len()).unwrap_or(u32::MAX),
            last_sent: self.last_sent,
            spacing: self.pace.spacing(),
            draining: false,
        }
    }

    /// Sends whatever is due, oldest first, and finds out when to look next.
    fn settle(&mut self, left: &mut impl FnMut(&K, ShadowBatch)) {
        loop {
            let upstream = self.upstream();
            let may = (self.rules.limit).is_none_or(|limit| self.in_flight.len() < limit);
            let mut wake = self.in_flight.peek().map(|Reverse((ends, _))| *ends);
            let mut due: Option<(Instant, &K, &mut Window<ShadowCall>, ClosedBy)> = None;
            for (owner, window) in self.partitions.iter_mut() {
                let since = window.leader();
                match (window.due(self.now, &upstream), since) {
                    (Due::At(at), _) => wake = earlier(wake, Some(at)),
                    (Due::Now(why), Some(since))
                        if may && due.as_ref().is_none_or(|(first, ..)| since < *first) =>
                    {
                        due = Some((since, owner, window, why));
                    }
                    // It waits for a batch to end, and that wakes it.
                    _ => {}
                }
            }
            let Some((_, owner, window, why)) = due else {
                self.wake = wake;
                return;
            };
            let (batch, taken) = seal(window, self.now, why);
            let kind = (self.rules.kind)(owner);
            left(owner, batch);
            if taken {
                self.partitions.taken();
            }
            if batch.calls > 0 {
                let latency = self.latencies.get(kind).map(Latency::mean);
                let ends = self.now + latency.unwrap_or_default();
                self.in_flight.push(Reverse((ends, self.now)));
                self.last_sent = Some(self.now);
            }
        }
    }
}

/// Seals `window`. Returns the batch, and whether anything was taken out.
fn seal(window: &mut Window<ShadowCall>, now: Instant, closed_by: ClosedBy) -> (ShadowBatch, bool) {
    let overdue = window.overdue(now, LONGEST_WAIT).len();
    let waits = |_: &ShadowCall| Caller::Waiting;
    let Sealed {
        entries,
        count,
        expired,
        doomed,
        ..
    } = window.seal_for(now, &LatencyEstimate::default(), waits, |call| &call.keys);
    let expired = overdue + expired.len() + doomed.len();
    let batch = ShadowBatch {
        calls: entries.len(),
        entries: count,
        closed_by,
        expired,
    };
    (batch, batch.calls + expired > 0)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::batch::Close;

    const MS: Duration = Duration::from_millis(1);
    const OVERFLOW: u32 = u32::MAX;
    /// A partition of another kind than the others.
    const QUICK: u32 = 8;

    fn shadow(start: Instant, limit: Option<usize>) -> Shadow<u32> {
        let window = |partition: &u32| WindowSettings {
            max_entries: NonZeroU32::new(if *partition == OVERFLOW { 1 } else { 4 }).unwrap(),
            max_bytes: 1 << 20,
            linger: 2 * MS,
            close: Close::Adaptive,
        };
        let partition_limit = |_: &u32| {
            Some(PartitionLimit {
                kind: 0,
                max: 2,
                overflow: OVERFLOW,
            })
        };
        let rules = ShadowRules {
            window: Box::new(window),
            partition_limit: Box::new(partition_limit),
            kind: Box::new(|partition| usize::from(*partition == QUICK)),
            limit,
        };
        Shadow::new(rules, start)
    }

    fn one(keys: &[u64]) -> ShadowCall {
        ShadowCall {
            weight: Weight {
                entries: 1,
                overhead: 0,
                bytes: 10,
            },
            deadline: None,
            keys: keys.into(),
        }
    }

    /// The batches that calls at these times (µs) and of these partitions would have made,
    /// each as its partition and the number of its calls.
    fn batches(limit: Option<usize>, latency: Duration, calls: &[(u64, u32)]) -> Vec<(u32, usize)> {
        let start = Instant::now();
        let mut shadow = shadow(start, limit);
        shadow.answered(0, latency);
        shadow.answered(1, latency);
        let mut sent = Vec::new();
        let mut left = |partition: &u32, batch: ShadowBatch| sent.push((*partition, batch.calls));
        for (micros, partition) in calls {
            let at = start + Duration::from_micros(*micros);
            shadow.arrived(at, *partition, one(&[]), &mut left);
        }
        shadow.advance(start + Duration::from_secs(3_600), &mut left);
        sent
    }

    #[test]
    fn calls_that_come_one_after_the_other_would_share_no_batch() {
        let calls: Vec<_> = (0..10).map(|n| (n * 20_000, 7)).collect();
        let sent = batches(None, 3 * MS, &calls);
        assert_eq!(sent, [(7, 1); 10]);
    }

    #[test]
    fn calls_that_come_while_one_is_in_flight_would_share_the_next_batch() {
        // The first finds an idle upstream; three gather for the linger.
        let sent = batches(None, 5 * MS, &[(0, 7), (100, 7), (200, 7), (2_000, 7)]);
        assert_eq!(sent, [(7, 1), (7, 3)]);
        // Of five, four fill a window at once.
        let calls = [(0, 7), (10, 7), (20, 7), (30, 7), (40, 7), (50, 7)];
        assert_eq!(batches(None, 5 * MS, &calls), [(7, 1), (7, 4), (7, 1)]);
    }

    #[test]
    fn calls_of_different_partitions_would_never_share_a_batch() {
        let calls = [(0, 7), (10, 8), (20, 7), (30, 8)];
        let sent = batches(None, 5 * MS, &calls);
        assert_eq!(sent, [(7, 1), (8, 2), (7, 1)]);
    }

    #[test]
    fn under_a_fixed_limit_what_is_due_waits_for_the_batch_before_it() {
        let calls: Vec<_> = (0..9).map(|n| (n * 1_000, 7)).collect();
        // In flight until 20 ms: all the others wait, four a batch.
        let sent = batches(Some(1), 20 * MS, &calls);
        assert_eq!(sent, [(7, 1), (7, 4), (7, 4)]);
    }

    #[test]
    fn under_a_fixed_limit_no_more_wait_than_come_in_a_while() {
        // A thousand come each second, for half a minute, and forty leave.
        let calls: Vec<_> = (0..30_000).map(|n| (n * 1_000, 7)).collect();
        let sent = batches(Some(1), 100 * MS, &calls);
        let left: usize = sent.iter().map(|(_, calls)| calls).sum();
        assert!(left < 2_000, "{left}");
    }

    #[test]
    fn a_call_takes_as_long_as_others_of_its_kind_do() {
        let start = Instant::now();
        let mut shadow = shadow(start, Some(1));
        shadow.answered(0, 20 * MS);
        shadow.answered(1, MS);
        let mut sent = Vec::new();
        let mut left = |_: &u32, batch: ShadowBatch| sent.push(batch.calls);
        for micros in [0, 500, 2_500] {
            let at = start + Duration::from_micros(micros);
            shadow.arrived(at, QUICK, one(&[]), &mut left);
        }
        shadow.advance(start + 5 * MS, &mut left);
        assert_eq!(sent, [1; 3], "each finds the one before answered");
    }

    #[test]
    fn two_calls_of_one_key_would_never_share_a_batch() {
        let start = Instant::now();
        let mut shadow = shadow(start, None);
        shadow.answered(0, 5 * MS);
        let mut sent = Vec::new();
        let mut left = |_: &u32, batch: ShadowBatch| sent.push(batch.calls);
        for key in [1, 2, 2, 3] {
            shadow.arrived(start, 7, one(&[key]), &mut left);
        }
        shadow.drain(start, &mut left);
        assert_eq!(sent, [1, 2, 1], "the second of key 2 comes by itself");
    }

    #[test]
    fn past_the_bound_of_partitions_a_call_would_have_gone_alone() {
        let start = Instant::now();
        let mut shadow = shadow(start, None);
        shadow.answered(0, 5 * MS);
        let mut sent = Vec::new();
        let mut left = |of: &u32, batch: ShadowBatch| sent.push((*of, batch.calls));
        let overflow: Vec<_> = (0..4)
            .map(|partition| shadow.arrived(start, partition, one(&[]), &mut left))
            .collect();
        // The window of 0 is empty by then, and makes room for 2.
        assert_eq!(overflow, [false, false, false, true]);
        shadow.drain(start, &mut left);
        assert_eq!(sent, [(0, 1), (OVERFLOW, 1), (1, 1), (2, 1)]);
    }

    #[test]
    fn a_call_leaves_well_before_its_deadline() {
        let start = Instant::now();
        let mut shadow = shadow(start, None);
        shadow.answered(0, 500 * MS);
        let mut sent = Vec::new();
        let mut left = |_: &u32, batch: ShadowBatch| sent.push(batch.closed_by);
        shadow.arrived(start, 7, one(&[]), &mut left);
        let hasty = ShadowCall {
            deadline: Some(start + 4 * MS),
            ..one(&[])
        };
        shadow.arrived(start, 7, hasty, &mut left);
        shadow.advance(start + MS, &mut left);
        assert_eq!(sent, [ClosedBy::Ready, ClosedBy::Deadline]);
    }

    #[test]
    fn every_call_would_have_left_exactly_once() {
        let start = Instant::now();
        for seed in 0..50_u64 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut shadow = shadow(start, (seed % 3 == 0).then_some(1));
            let (mut at, mut gone) = (start, 0);
            let mut left = |_: &u32, batch: ShadowBatch| {
                assert!(batch.calls <= 4, "seed {seed}: {batch:?}");
                gone += batch.calls + batch.expired;
            };
            for _ in 0..500 {
                at += Duration::from_micros(random.u64(0..1_500));
                shadow.answered(0, Duration::from_micros(random.u64(0..9_000)));
                let call = ShadowCall {
                    deadline: random.bool().then(|| at + random.u32(0..5) * MS),
                    ..one(&[random.u64(0..4)])
                };
                shadow.arrived(at, random.u32(0..4), call, &mut left);
            }
            shadow.drain(at, &mut left);
            assert_eq!(gone, 500, "seed {seed}");
        }
    }
}
