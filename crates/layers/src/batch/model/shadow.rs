//! Predicts the batches that forwarded calls would have formed if they had been batched. Observe
//! mode uses this *shadow* for its forecasts. PURE (no clock, IO or async).
//!
//! The scheduler and the limiter are the real ones, and only the upstream and the callers are
//! modelled. Every batch succeeds after the recent mean latency of one call of its kind, whatever
//! its size. Callers never cancel.
//!
//! The shadow has its own clock. Whenever it is given the present time, it replays all events up to
//! that time in order. It therefore needs no timer, and does not delay the observed calls.

use std::{
    collections::BTreeMap,
    fmt,
    hash::Hash,
    time::{Duration, Instant},
};

use crate::batch::{
    KindSettings, Wait, Weight, WindowSettings,
    model::standalone::{Cut, Flight, Standalone, Step},
    schedule::scheduler::Windowing,
    settings::earlier,
    window::latency::SmoothedLatency,
    window::partitions::PartitionLimit,
    window::{ClosedBy, Held},
};
use crate::limit::{LimitSettings, Limiter, Outcome};

/// A call that has waited this long is counted as expired. No linger is as long. The bound is
/// needed because the real callers feel no backpressure from the model, so under a fixed limit its
/// queue could grow for ever.
const LONGEST_WAIT: Duration = Duration::from_secs(15);

/// One observed call, without its payload.
#[derive(Clone, Debug)]
pub struct ShadowCall {
    /// The entries and bytes that the call would have added to a batch.
    pub weight: Weight,
    /// When its caller stops waiting.
    pub deadline: Option<Instant>,
    /// Hashes of the keys that may occur only once in a batch.
    pub keys: Box<[u64]>,
}

/// A batch that would have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShadowBatch {
    /// The number of calls in the batch; 0 if all had expired.
    pub calls: usize,
    /// The number of entries in those calls.
    pub entries: u32,
    /// Why the window would have closed.
    pub closed_by: ClosedBy,
    /// The number of calls that would have expired or been shed in the window.
    pub expired: usize,
}

/// A function that returns the bound on the number of partitions like the given one.
pub type PartitionLimitOf<K> = Box<dyn Fn(&K) -> Option<PartitionLimit<K>> + Send>;

/// The rules by which a shadow forms batches.
pub struct ShadowRules<K> {
    /// Returns the settings of a partition's window.
    pub window: Box<dyn Fn(&K) -> WindowSettings + Send>,
    /// Returns the bound on the number of partitions.
    pub partition_limit: PartitionLimitOf<K>,
    /// Returns a partition's kind, as a small index. Latency is modelled for each kind.
    pub kind: Box<dyn Fn(&K) -> usize + Send>,
    /// A fixed limit on the batches in flight, or `None` for the default adaptive algorithm.
    pub limit: Option<usize>,
}

impl<K> fmt::Debug for ShadowRules<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShadowRules")
            .field("limit", &self.limit)
            .finish_non_exhaustive()
    }
}

/// Adapts [`ShadowRules`] to the scheduler's [`Windowing`] trait.
#[derive(Debug)]
struct Rules<K> {
    own: ShadowRules<K>,
    /// The highest kind that the queue knows. Higher kinds are mapped to it.
    last_kind: usize,
}

impl<K: Clone> Windowing<K, ShadowCall> for Rules<K> {
    fn window(&self, partition: &K) -> WindowSettings {
        (self.own.window)(partition)
    }

    fn max_wait(&self, _partition: &K) -> Duration {
        LONGEST_WAIT
    }

    fn kind(&self, partition: &K) -> usize {
        (self.own.kind)(partition).min(self.last_kind)
    }

    fn partition_limit(&self, partition: &K) -> Option<PartitionLimit<K>> {
        (self.own.partition_limit)(partition)
    }

    fn keys<'a>(&self, call: &'a ShadowCall) -> &'a [u64] {
        &call.keys
    }
}

/// A model of the windows in which the observed calls would have waited.
#[derive(Debug)]
pub struct Shadow<K> {
    rules: Rules<K>,
    ferry: Standalone<K, ShadowCall>,
    /// The batches in flight, keyed by their end time and a sequence number.
    in_flight: BTreeMap<(Instant, u64), Flight<K>>,
    batches: u64,
    /// Indexed by kind. A kind without an item has had no answer yet.
    latencies: Vec<SmoothedLatency>,
    now: Instant,
    /// The time of the next event: the scheduler's timer, or the end of a batch.
    wake: Option<Instant>,
}

impl<K: Clone + Eq + Hash> Shadow<K> {
    /// Creates an empty shadow with a `limit` and the settings of its `kinds`. Its clock starts at
    /// `now`.
    #[must_use]
    pub fn with_limit(
        rules: ShadowRules<K>,
        limit: LimitSettings,
        kinds: &[KindSettings],
        now: Instant,
    ) -> Self {
        // The modelled callers never cancel, so `LONGEST_WAIT` must end their waits. Priorities are
        // ignored, since they could starve a kind.
        let modelled = kinds.iter().map(|kind| KindSettings {
            wait: Wait::Default,
            timeout: None,
            priority: 0,
            ..*kind
        });
        Self {
            rules: Rules {
                own: rules,
                last_kind: kinds.len(),
            },
            ferry: Standalone::new(
                Limiter::new(limit),
                modelled.chain([KindSettings::default()]).collect(),
            ),
            in_flight: BTreeMap::new(),
            batches: 0,
            latencies: Vec::new(),
            now,
            wake: None,
        }
    }

    /// Adds a forwarded call that would have been batched. Calls `left` with each batch that would
    /// have been sent by `now`. Returns whether the call would have been sent in a batch of its
    /// own, because there were too many partitions.
    pub fn arrived(
        &mut self,
        now: Instant,
        partition: K,
        call: ShadowCall,
        left: &mut impl FnMut(&K, ShadowBatch),
    ) -> bool {
        self.advance(now, left);
        let held = Held {
            weight: call.weight,
            arrived: self.now,
            deadline: call.deadline,
            entry: call,
        };
        let is_overflow = self.ferry.push(&self.rules, &partition, held);
        self.settle(left);
        is_overflow
    }

    /// Records the latency of a forwarded call of `kind`.
    pub fn answered(&mut self, kind: usize, latency: Duration) {
        if self.latencies.len() <= kind {
            self.latencies
                .resize_with(kind + 1, SmoothedLatency::default);
        }
        self.latencies[kind].learn(latency);
    }

    /// Advances the clock to `now`, and calls `left` with each batch that would have been sent by
    /// then.
    pub fn advance(&mut self, now: Instant, left: &mut impl FnMut(&K, ShadowBatch)) {
        while let Some(wake) = self.wake
            && wake <= now
        {
            self.wake_up(wake, left);
        }
        self.now = self.now.max(now);
    }

    /// Runs the model until no call is queued, and calls `left` with each batch.
    pub fn drain(&mut self, now: Instant, left: &mut impl FnMut(&K, ShadowBatch)) {
        self.advance(now, left);
        self.ferry.set_draining(true);
        self.settle(left);
        while let Some(wake) = self.wake {
            self.wake_up(wake, left);
        }
        self.ferry.set_draining(false);
    }

    fn wake_up(&mut self, at: Instant, left: &mut impl FnMut(&K, ShadowBatch)) {
        self.now = self.now.max(at);
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= self.now
        {
            let flight = first.remove();
            (self.ferry).finish(self.now, &self.rules, flight, Outcome::Success);
        }
        self.settle(left);
    }

    /// Sends every batch that may be sent now, and sets `wake` to the time of the next event.
    fn settle(&mut self, left: &mut impl FnMut(&K, ShadowBatch)) {
        loop {
            match self.ferry.step(self.now, &self.rules) {
                Step::Shed(overdue) => {
                    for (partition, calls) in overdue {
                        let batch = ShadowBatch {
                            calls: 0,
                            entries: 0,
                            closed_by: ClosedBy::Deadline,
                            expired: calls.len(),
                        };
                        left(&partition, batch);
                    }
                }
                Step::Seal(cut) => self.send(cut, left),
                Step::Sleep(timer) => {
                    let ends = self.in_flight.keys().next().map(|(ends, _)| *ends);
                    self.wake = earlier(timer, ends);
                    return;
                }
            }
        }
    }

    fn send(&mut self, cut: Cut<K, ShadowCall>, left: &mut impl FnMut(&K, ShadowBatch)) {
        let batch = ShadowBatch {
            calls: cut.sealed.entries.len(),
            entries: cut.sealed.count,
            closed_by: cut.closed_by,
            expired: cut.sealed.expired.len() + cut.sealed.doomed.len(),
        };
        left(&cut.partition, batch);
        if let Some(flight) = cut.flight {
            let latency = self.latencies.get((self.rules.own.kind)(&cut.partition));
            let ends = self.now + latency.map(SmoothedLatency::mean).unwrap_or_default();
            self.batches += 1;
            self.in_flight.insert((ends, self.batches), flight);
        }
    }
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
        let limit = rules.limit.map(|max| LimitSettings {
            algorithm: crate::limit::Algorithm::Fixed,
            min: 1,
            max: max as u32,
        });
        Shadow::with_limit(rules, limit.unwrap_or_default(), &[], start)
    }

    /// A limit that is never reached, so that only the windows decide the batches.
    const AMPLE: Option<usize> = Some(256);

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

    /// Returns the partition and the number of calls of each batch that `calls` would have formed.
    /// Each call is given as its arrival time in µs and its partition.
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
        // The first call finds the upstream idle, and the other three merge during the linger.
        let sent = batches(AMPLE, 5 * MS, &[(0, 7), (100, 7), (200, 7), (2_000, 7)]);
        assert_eq!(sent, [(7, 1), (7, 3)]);
        // Of the five later calls, four fill a batch at once.
        let calls = [(0, 7), (10, 7), (20, 7), (30, 7), (40, 7), (50, 7)];
        assert_eq!(batches(AMPLE, 5 * MS, &calls), [(7, 1), (7, 4), (7, 1)]);
    }

    #[test]
    fn calls_of_different_partitions_would_never_share_a_batch() {
        let calls = [(0, 7), (10, 8), (20, 7), (30, 8)];
        let sent = batches(AMPLE, 5 * MS, &calls);
        assert_eq!(sent, [(7, 1), (8, 2), (7, 1)]);
    }

    #[test]
    fn under_the_default_rule_calls_wait_for_the_first_reply_and_a_scout_follows() {
        let calls: Vec<_> = (0..4).map(|n| (n * 3_000, 7)).collect();
        assert_eq!(batches(None, 20 * MS, &calls), [(7, 1), (7, 2), (7, 1)]);
    }

    #[test]
    fn under_a_fixed_limit_what_is_due_waits_for_the_batch_before_it() {
        let calls: Vec<_> = (0..9).map(|n| (n * 1_000, 7)).collect();
        // The first batch is in flight until 20 ms. The other calls wait, and form batches of four.
        let sent = batches(Some(1), 20 * MS, &calls);
        assert_eq!(sent, [(7, 1), (7, 4), (7, 4)]);
    }

    #[test]
    fn under_a_fixed_limit_no_more_wait_than_come_in_a_while() {
        // For 30 s, 1,000 calls arrive each second, and only 40 are sent.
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
    fn calls_merge_again_after_a_drain() {
        let start = Instant::now();
        let mut shadow = shadow(start, AMPLE);
        shadow.answered(0, 5 * MS);
        let mut sent = Vec::new();
        let mut left = |_: &u32, batch: ShadowBatch| sent.push(batch.calls);
        shadow.drain(start, &mut left);
        for _ in 0..3 {
            shadow.arrived(start, 7, one(&[]), &mut left);
        }
        shadow.drain(start, &mut left);
        assert_eq!(sent, [1, 2]);
    }

    #[test]
    fn two_calls_of_one_key_would_never_share_a_batch() {
        let start = Instant::now();
        let mut shadow = shadow(start, AMPLE);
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
        let mut shadow = shadow(start, AMPLE);
        shadow.answered(0, 5 * MS);
        let mut sent = Vec::new();
        let mut left = |of: &u32, batch: ShadowBatch| sent.push((*of, batch.calls));
        let overflow: Vec<_> = (0..4)
            .map(|partition| shadow.arrived(start, partition, one(&[]), &mut left))
            .collect();
        // The window of partition 0 is empty by then, which makes room for partition 2.
        assert_eq!(overflow, [false, false, false, true]);
        shadow.drain(start, &mut left);
        assert_eq!(sent, [(0, 1), (OVERFLOW, 1), (1, 1), (2, 1)]);
    }

    #[test]
    fn a_call_leaves_well_before_its_deadline() {
        let start = Instant::now();
        let mut shadow = shadow(start, AMPLE);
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
