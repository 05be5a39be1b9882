//! Measures how much latency an entry adds to a batch, by the packet-pair technique. The default
//! rule sizes its batches by this cost. PURE (no clock, IO or async).
//!
//! Now and then a single call, the *scout*, is sent right behind a merged batch. The two form a
//! *pair*. Both meet the same queue, so the difference in their latencies is the cost of the
//! batch's extra entries. For example, if a batch of 11 entries takes 70 ms and its scout 20 ms, an
//! entry costs 5 ms.
//!
//! At a single worker the scout is answered after its batch, so entries appear to be free. That is
//! intended: merging is right there, whatever entries cost.
//!
//! A pair can overestimate the cost, so the result is capped by a *bound* that comes from whole
//! batches; see `learn_bound`.

use std::{collections::VecDeque, time::Instant};

use crate::limit::{Outcome, Sample};

/// Number of batches after which the next scout is due.
const SCOUT_EVERY: u32 = 32;
/// A scout is due early if a batch has this multiple of the entries of the last batch that had a
/// scout.
const SCOUT_GROWTH: u32 = 3;
/// Number of initial scouts that may also follow a single call, to detect parallel workers.
const EARLY_SCOUTS: u32 = 3;
/// A batch that timed out shows costly entries if it ran longer than its scout by more than this
/// fraction of a single call's latency.
const OUTLASTED_OF_CALL: f64 = 0.25;
/// Minimum number of calls, besides the first, that a batch needs to update the bound.
const BOUND_CALLS: f64 = 2.0;
/// Factor that is applied to the bound, to allow for noise in the latency.
const BOUND_MARGIN: f64 = 1.3;
/// The bound rises by at most this factor with each batch that suggests a higher one.
const BOUND_RISE: f64 = 1.02;
/// The bound is unreliable for a batch with this multiple of the entries that it was measured with,
/// because noise hides the cost of a few entries.
const BOUND_REACH: u32 = 2;
/// The bound attributes at least this fraction of a batch's latency to its entries. The bound rises
/// by multiplication, so it must not be zero.
const MIN_BOUND_OF_BATCH: f64 = 0.1;
/// Factor by which the weight of earlier pairs decays with each new pair.
const KEPT: f64 = 0.8;
/// Cap on the entry cost that one pair can show, as a multiple of a single call's latency. A pair
/// beyond that probably held one slow entry, which says nothing about the others.
const MAX_OF_CALL: f64 = 2.0;
/// Maximum number of incomplete pairs that are tracked. A pair whose batch was lost never
/// completes.
const MAX_PAIRS: usize = 4;
/// Weight of a profile's entry cost: it counts as one pair with this many extra entries. The weight
/// is small, so that real pairs soon outweigh it.
const PROFILE_ENTRIES: f64 = 4.0;

/// A batch that was sent, and its latency in seconds once it has ended.
#[derive(Clone, Copy, Debug)]
struct Timed {
    sent: Instant,
    entries: u32,
    rtt: Option<f64>,
}

impl Timed {
    fn is_batch_of(&self, sample: &Sample) -> bool {
        self.sent == sample.sent && self.entries == sample.entries
    }
}

/// Decaying sums of the latency and the entries by which batches exceeded their scouts.
#[derive(Debug, Default)]
struct Extra {
    seconds: f64,
    entries: f64,
}

impl Extra {
    fn add(&mut self, seconds: f64, entries: f64) {
        self.seconds = KEPT * self.seconds + seconds;
        self.entries = KEPT * self.entries + entries;
    }

    fn per_entry(&self) -> Option<f64> {
        (self.entries > 0.0).then(|| (self.seconds / self.entries).max(0.0))
    }
}

#[derive(Debug, Default)]
pub(super) struct EntryCost {
    /// The two batches that were sent last, the older one first.
    latest: [Option<Timed>; 2],
    /// The pairs that still await a reply, each as `[batch, scout]`.
    pairs: VecDeque<[Timed; 2]>,
    /// The number of batches sent since the last scout.
    batches: u32,
    /// The entries of the last merged batch that had a scout. Setting this to 0 requests a scout
    /// behind the next merged batch.
    scouted: u32,
    /// The number of scouts sent so far.
    scouts: u32,
    /// When the last scout was sent, while it is unanswered.
    unanswered: Option<Instant>,
    /// The number of entries in one call, taken from the last scout or else from the first batch. A
    /// call that carries a list has several. 0 while unknown.
    call_entries: u32,
    /// Whether `call_entries` was taken from the batch that was sent last, on the assumption that
    /// the first batch is a single call.
    is_call_assumed: bool,
    /// The sums over all completed pairs.
    all: Extra,
    /// The bound: the most seconds that an entry can cost, judging by the recent merged batch that
    /// was quickest for its size.
    bound: Option<f64>,
    /// The entries of the batch that set `bound`.
    bound_entries: u32,
    /// The latency of the scout in the latest pair, in seconds.
    last_scout: f64,
}

impl EntryCost {
    /// Seeds the estimate, as if a small pair had shown that an entry adds `seconds`.
    pub(super) fn expect(&mut self, seconds: f64) {
        self.all.add(seconds * PROFILE_ENTRIES, PROFILE_ENTRIES);
    }

    pub(super) fn forget_pairs(&mut self) {
        self.pairs.clear();
        self.all = Extra::default();
        self.scouted = 0;
    }

    /// Forgets all measurements, and allows the early scouts again. Pairs that are in flight will
    /// still count.
    pub(super) fn restart(&mut self) {
        self.all = Extra::default();
        self.forget_bound();
        self.scouts = 0;
        self.scouted = 0;
    }

    /// Handles a reply that skipped the work, such as a cache hit. Its pair measures nothing, so
    /// the next merged batch gets a new scout.
    ///
    /// Batches of costly entries would keep growing until a scout misses the cache. To prevent
    /// that, a scout's latency is replaced with `call`, the usual latency of a single call. `call`
    /// is `None` if the batch may have queued.
    pub(super) fn on_shortcut(&mut self, sample: &Sample, call: Option<f64>) {
        // This batch's scout may not have been sent yet. With 0 entries, `on_scout` forms no pair.
        if let [_, Some(latest)] = &mut self.latest
            && latest.sent == sample.sent
        {
            latest.entries = 0;
        }
        if self
            .unanswered
            .take_if(|sent| *sent == sample.sent)
            .is_some()
        {
            self.scouts = self.scouts.saturating_sub(1);
        }
        let has_it = |pair: &[Timed; 2]| pair.iter().any(|timed| timed.sent == sample.sent);
        if let Some(place) = self.pairs.iter().position(has_it) {
            let [batch, scout] = &mut self.pairs[place];
            if call.is_some() && batch.rtt.is_none() && scout.entries == sample.entries {
                scout.rtt = call;
            } else {
                self.pairs.remove(place);
            }
            self.scouted = 0;
            if !self.is_known() {
                // Make a scout due. A first measurement is worth it even if other proxies may have
                // filled the upstream's queue.
                self.batches = SCOUT_EVERY;
            }
        }
    }

    pub(super) const fn forget_bound(&mut self) {
        self.bound = None;
    }

    /// Returns whether the batch of `sample` is much larger than the batch that set the bound.
    pub(super) const fn outgrows_bound(&self, sample: &Sample) -> bool {
        sample.entries / BOUND_REACH >= self.bound_entries
    }

    pub(super) const fn last_scout(&self) -> f64 {
        self.last_scout
    }

    pub(super) fn is_known(&self) -> bool {
        self.all.per_entry().is_some()
    }

    /// Returns whether there is neither an estimate nor a bound yet, so that a large batch is
    /// risky.
    pub(super) fn needs_probe(&self) -> bool {
        !self.is_known() && self.bound.is_none()
    }

    pub(super) fn call_entries(&self) -> f64 {
        self.call_entries.max(1).into()
    }

    /// Returns whether the periodic scout is due.
    pub(super) const fn is_stale(&self) -> bool {
        self.batches >= SCOUT_EVERY
    }

    pub(super) const fn has_early_scout(&self) -> bool {
        self.scouts < EARLY_SCOUTS && self.unanswered.is_none()
    }

    pub(super) const fn awaits_scout(&self) -> bool {
        self.unanswered.is_some()
    }

    /// Returns the latency that an entry adds, capped by the bound, or 0 while it is unknown.
    pub(super) fn seconds(&self) -> f64 {
        let all = self.all.per_entry().unwrap_or(0.0);
        self.bound.map_or(all, |bound| bound.min(all))
    }

    /// Returns the minimum size of a batch that gets a scout, or `None` for no scout. If a scout
    /// `is_risky` and no cost has been found, only the periodic scouts are sent.
    pub(super) fn scout_from(&self, is_risky: bool) -> Option<u32> {
        if self.is_stale() {
            return Some(2);
        }
        let grown = self.scouted.saturating_mul(SCOUT_GROWTH).max(2);
        (!is_risky || self.seconds() > 0.0).then_some(grown)
    }

    pub(super) const fn on_sent(&mut self, sent: Instant, entries: u32) {
        self.is_call_assumed = self.call_entries == 0;
        if self.is_call_assumed {
            self.call_entries = entries;
        }
        self.latest = [
            self.latest[1],
            Some(Timed {
                sent,
                entries,
                rtt: None,
            }),
        ];
        self.batches = self.batches.saturating_add(1);
    }

    /// Records that a linger gathered the batch that was sent last, so its size is not that of a
    /// single call.
    pub(super) const fn on_gathered(&mut self) {
        if self.is_call_assumed {
            self.call_entries = 0;
        }
    }

    /// Records that the batch that was sent last is a scout, and pairs it with the previous batch
    /// if that one is larger.
    pub(super) fn on_scout(&mut self) {
        let [Some(batch), Some(scout)] = self.latest else {
            return;
        };
        self.batches = 0;
        self.scouts = self.scouts.saturating_add(1);
        self.unanswered = Some(scout.sent);
        self.call_entries = scout.entries;
        if self.pairs.len() == MAX_PAIRS {
            self.pairs.pop_front();
        }
        if batch.entries > scout.entries {
            self.scouted = batch.entries;
            self.pairs.push_back([batch, scout]);
        }
    }

    /// Updates the bound from a successful merged batch: its entries cannot have added more than
    /// its latency above the `least` latency.
    ///
    /// The bound is needed because a scout can beat its batch for other reasons than size, such as
    /// a shared CPU or a queue that is served in random order.
    pub(super) fn learn_bound(&mut self, sample: &Sample, least: f64) {
        let further = f64::from(sample.entries) - self.call_entries();
        if sample.outcome != Outcome::Success || further < BOUND_CALLS * self.call_entries() {
            return;
        }
        let rtt = sample.rtt().as_secs_f64();
        let own = BOUND_MARGIN * (rtt - least).max(MIN_BOUND_OF_BATCH * rtt) / further;
        match self.bound.map(|bound| bound * BOUND_RISE) {
            Some(risen) if risen < own => self.bound = Some(risen),
            _ => {
                self.bound = Some(own);
                self.bound_entries = sample.entries;
            }
        }
    }

    /// Requests another scout behind the next merged batch, if `sample` is a scout that timed out
    /// or failed. Such a scout measures nothing: even a failure may mean that its caller gave up.
    ///
    /// The rule calls this for every batch, also for those whose latency it ignores.
    pub(super) fn on_ended(&mut self, sample: &Sample) {
        let is_its_pair = |[_, scout]: &[Timed; 2]| scout.is_batch_of(sample);
        if matches!(sample.outcome, Outcome::TimedOut | Outcome::Failed)
            && let Some(place) = self.pairs.iter().position(is_its_pair)
        {
            self.pairs.remove(place);
            self.unanswered.take_if(|sent| *sent == sample.sent);
            self.scouted = 0;
        }
    }

    /// Records the latency of a batch or scout, and updates the estimate if that completes a pair.
    /// `call` is the usual latency of a single call, in seconds.
    pub(super) fn learn(&mut self, sample: &Sample, call: f64) {
        self.unanswered.take_if(|sent| *sent <= sample.sent);
        let mut awaited = self.pairs.iter_mut().flatten();
        let Some(timed) = awaited.find(|own| own.is_batch_of(sample)) else {
            return;
        };
        timed.rtt = Some(sample.rtt().as_secs_f64());
        self.pairs.retain(|[batch, scout]| {
            let (Some(merged), Some(single)) = (batch.rtt, scout.rtt) else {
                return true;
            };
            self.last_scout = single;
            let mut entries = f64::from(batch.entries - scout.entries);
            let most = MAX_OF_CALL * call * entries;
            let mut seconds = (merged - single).clamp(-most, most);
            let has_timed_out =
                sample.outcome == Outcome::TimedOut && sample.entries == batch.entries;
            if has_timed_out && self.all.entries == 0.0 && seconds > OUTLASTED_OF_CALL * call {
                // The timeout hides the real cost. Until the next pair, assume that each merged
                // call costs as much as a single one.
                seconds = call;
                entries = f64::from(scout.entries);
            }
            self.all.add(seconds, entries);
            false
        });
    }
}
