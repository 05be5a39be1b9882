//! The counters and estimates by which a call is admitted to the queue or shed on arrival. They are
//! atomics, so admission needs no lock and no message to the worker.
//!
//! The entries themselves are in the scheduler's windows. Callers add to the counters. The
//! scheduler subtracts from them, and reports the upstream's latency and *spacing*: the time
//! between two finished batches.
//!
//! The spacing predicts a call's wait. With 30 full batches queued and a spacing of 50 ms, a new
//! call would wait for 1.5 s, so it is shed if `max_wait` is 1 s. The limit's default algorithm
//! turns this prediction off; see `Queue::set_predicts`.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use crate::batch::{
    KindSettings, QueueSettings, Sealed, ShedReason, Wait,
    admit::flows::{Flows, Share},
    admit::leavers::CancelTimes,
    admit::skip::{Bypass, Skip},
    admit::unsent::{UnsentCounter, UnsentOfKind},
    admit::waiter::Waiter,
    schedule::latest::{BatchNote, Latest, Obstacles},
    schedule::merging::{NotMerging, Reasons},
    wakeup::Wakeup,
    weight::{Amount, FULL},
    window::largest::LargestBatch,
};
use crate::{clock, limit, lock::lock};

/// The time constant, in batches, of `KindState::latest` and `KindState::batch_time`. Each tracks
/// the extreme of a kind's partitions, and decays if only other partitions send batches.
const MEMORY: u64 = 16;

/// The shortest retry delay for a caller that finds the queue full. Less than one batch may fill
/// the queue, and the predicted wait is then zero.
const MIN_RETRY_AFTER: Duration = Duration::from_millis(1);

/// A call that can wait for fewer batches than this succeeds only if it arrives shortly before a
/// permit is granted. Admission cannot predict that moment; see `Queue::may_answer_in_time`.
const FEW_BATCHES: u32 = 4;

/// A flow that uses at most half of its fair share may exceed `max_bytes` by
/// `max_bytes / HEADROOM`.
const HEADROOM: u64 = 4;

/// The most partitions for which `SharedCounts::largest` keeps learned batch sizes.
const MAX_REMEMBERED: usize = 1_024;

/// Counts the entries that wait in front of the upstream, and admits or sheds new ones without a
/// lock.
#[derive(Debug)]
pub struct Queue {
    shared: Arc<SharedCounts>,
    /// Indexed by the partitions' kind.
    kinds: Box<[Arc<KindState>]>,
    /// Indexed by kind. A kind without an item has the default settings.
    pub(crate) settings: Vec<KindSettings>,
    wakeup: Wakeup,
    /// Whether a call was shed behind the limit since the last batch was sent.
    refused: AtomicBool,
    /// Indexed by kind. A bypass is open while merging that kind is futile (`merging.rs`).
    pub(crate) bypasses: Box<[Arc<Bypass>]>,
    /// Whether calls are shed on arrival if their predicted wait is too long.
    predicts: AtomicBool,
    /// Whether a window is due, and the limit has denied a permit.
    is_denied: AtomicBool,
    /// Whether every window is due at once, as during a drain.
    is_flushing: AtomicBool,
}

/// State shared by all services that queue for one upstream. After a reload, the old policy's
/// windows drain while the new policy's fill, and the bounds apply to their sum.
#[derive(Debug, Default)]
struct SharedCounts {
    entries: AtomicU64,
    /// Entries that have reserved a place and are in no window yet.
    reserved: AtomicU64,
    /// Batches that have been sent and have not ended.
    in_flight: AtomicU64,
    /// The queued work, in units of which [`FULL`] make one batch.
    batches: AtomicU64,
    /// Nanoseconds between two finished batches; 0 while no window waits for a permit.
    spacing: AtomicU64,
    flows: Flows,
    hasher: RandomState,
    /// The batch sizes learned from the upstream's rejections. They are kept here so that they
    /// outlive idle windows and reloads.
    largest: Mutex<BTreeMap<limit::PartitionId, LargestBatch>>,
    /// Every kind registered so far, by name.
    kinds: Mutex<BTreeMap<String, Arc<KindState>>>,
}

/// Counters and estimates for all partitions of one kind.
#[derive(Debug, Default)]
struct KindState {
    /// Identifies the kind to the limiter. The number stays the same across reloads.
    number: u64,
    merging: Mutex<Latest>,
    leavers: Arc<Mutex<CancelTimes>>,
    /// The memory that the queued entries take, in bytes.
    bytes: AtomicU64,
    /// Nanoseconds within which a batch is almost certainly answered, for the fastest partition; 0
    /// while unknown.
    latest: AtomicU64,
    /// The mean latency of a batch in nanoseconds, for the slowest partition; 0 while unknown.
    batch_time: AtomicU64,
    /// Whether a batch has been answered since the last borderline entry was admitted. See
    /// `Queue::may_answer_in_time`.
    answered: AtomicBool,
    /// The timeout of the latest batch's middle call, in nanoseconds; 0 if that call has no
    /// deadline, or if the batch was empty.
    patience: AtomicU64,
    unsent: UnsentCounter,
}

impl SharedCounts {
    fn kinds(&self) -> MutexGuard<'_, BTreeMap<String, Arc<KindState>>> {
        // The map is only ever inserted into, so a panic cannot leave it inconsistent.
        lock(&self.kinds)
    }
}

impl Queue {
    /// Creates a queue for partitions of the named `kinds`.
    #[must_use]
    pub fn new(kinds: Vec<String>) -> Self {
        Self::counted(Arc::default(), kinds)
    }

    /// Creates a queue for `kinds` that shares this queue's counters.
    pub(crate) fn beside(&self, kinds: Vec<String>) -> Self {
        Self::counted(Arc::clone(&self.shared), kinds)
    }

    fn counted(shared: Arc<SharedCounts>, names: Vec<String>) -> Self {
        let bypasses = names.iter().map(|_| Arc::default()).collect();
        let mut kinds = shared.kinds();
        let own = names.into_iter().map(|name| {
            let number = kinds.len() as u64;
            let kind = kinds.entry(name).or_insert_with(|| {
                Arc::new(KindState {
                    number,
                    ..KindState::default()
                })
            });
            lock(&kind.merging).forget_keys();
            Arc::clone(kind)
        });
        let own = own.collect();
        drop(kinds);
        Self {
            shared,
            kinds: own,
            settings: Vec::new(),
            wakeup: Wakeup::default(),
            refused: AtomicBool::new(false),
            bypasses,
            predicts: AtomicBool::new(true),
            is_denied: AtomicBool::new(false),
            is_flushing: AtomicBool::new(false),
        }
    }

    /// Returns the number of entries that wait in a window or have reserved a place.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.backlog() + self.shared.reserved.load(Ordering::Relaxed)
    }

    /// Returns the names of the kinds that have entries queued.
    #[must_use]
    pub fn waiting_kinds(&self) -> Vec<String> {
        let kinds = self.shared.kinds();
        let waiting = kinds
            .iter()
            .filter(|(_, kind)| kind.bytes.load(Ordering::Relaxed) > 0);
        waiting.map(|(name, _)| name.clone()).collect()
    }

    /// Sets whether the queue is flushing. While it is, no entry waits for a linger or the pace,
    /// but batches still need permits.
    pub fn set_flushing(&self, is_flushing: bool) {
        self.is_flushing.store(is_flushing, Ordering::Relaxed);
        self.wakeup.wake();
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.is_flushing.load(Ordering::Relaxed)
    }

    /// Returns whether merging is futile for `kind`: its recent calls waited, but could not share
    /// batches.
    #[inline]
    pub fn is_futile(&self, kind: usize) -> bool {
        self.bypasses[kind].is_open()
    }

    /// Lets a call skip its window while its kind [is futile](Self::is_futile). Returns `None` if
    /// the call could merge with another call of its partition.
    pub fn skip(&self, kind: usize, id: limit::PartitionId) -> Option<Skip> {
        self.bypasses[kind].skip(id)
    }

    /// Sets whether calls are shed on arrival for their predicted wait. The scheduler turns this
    /// off if the limit's algorithm sizes batches: their spacing then does not predict a wait, and
    /// under overload the newest calls are the ones to serve. Calls are then shed from their
    /// windows.
    pub(crate) fn set_predicts(&self, predicts: bool) {
        self.predicts.store(predicts, Ordering::Relaxed);
    }

    pub(crate) fn set_denied(&self, is_denied: bool) {
        self.is_denied.store(is_denied, Ordering::Relaxed);
    }

    pub(crate) fn unsent(&self, kind: usize) -> &UnsentCounter {
        &self.kinds[kind].unsent
    }

    /// Returns and resets the counts of calls that failed because the limit held them back. Covers
    /// all queues that share this one's counters.
    pub fn take_unsent(&self) -> Vec<UnsentOfKind> {
        let kinds = self.shared.kinds();
        kinds
            .iter()
            .filter_map(|(name, kind)| kind.unsent.take(name, kind.number))
            .collect()
    }

    /// Returns the name of every kind registered so far, keyed by its number in the limiter.
    pub fn kind_names(&self) -> BTreeMap<u64, String> {
        let kinds = self.shared.kinds();
        let named = kinds.iter().map(|(name, kind)| (kind.number, name.clone()));
        named.collect()
    }

    /// Returns the id by which the limiter knows `partition`, which is of this `kind`.
    pub fn partition_id(&self, kind: usize, partition: &impl Hash) -> limit::PartitionId {
        let partition = self.shared.hasher.hash_one(partition);
        limit::PartitionId::new(self.kinds[kind].number, partition)
            .with_cheap_entries(self.settings_of(kind).cheap_entries)
            .with_profile(self.settings_of(kind).profile)
            .with_merges_equal(self.settings_of(kind).merges_equal)
    }

    pub(crate) fn largest(&self, id: limit::PartitionId) -> LargestBatch {
        let largest = lock(&self.shared.largest);
        largest.get(&id).cloned().unwrap_or_default()
    }

    pub(crate) fn keep_largest(&self, id: limit::PartitionId, largest: &LargestBatch) {
        let mut known = lock(&self.shared.largest);
        known.remove(&id);
        if largest.is_bounded() {
            if known.len() >= MAX_REMEMBERED {
                known.pop_first();
            }
            known.insert(id, largest.clone());
        }
    }

    /// Discards the learned batch sizes. Call this when the upstream changes, since the new one may
    /// accept other sizes.
    pub fn forget_largest(&self) {
        lock(&self.shared.largest).clear();
    }

    pub(crate) fn leavers(&self, kind: usize) -> MutexGuard<'_, CancelTimes> {
        lock(&self.kinds[kind].leavers)
    }

    /// Returns a guard that records how long a caller without a deadline waited, if that caller
    /// cancels. Its wait began at `since`.
    #[must_use]
    pub fn waiter(&self, kind: usize, since: Instant) -> Waiter {
        let leavers = Some(Arc::clone(&self.kinds[kind].leavers));
        Waiter { leavers, since }
    }

    pub(crate) fn note_batch(&self, now: Instant, kind: usize, note: BatchNote) {
        lock(&self.kinds[kind].merging).note(now, note);
    }

    /// Returns what has recently prevented the calls of the named kind from merging.
    #[must_use]
    pub fn obstacles(&self, name: &str) -> Obstacles {
        let kinds = self.shared.kinds();
        kinds.get(name).map_or_else(Obstacles::default, |kind| {
            lock(&kind.merging).obstacles(clock::now())
        })
    }

    /// Returns the reasons for the timing and size of the named kind's latest batch.
    #[must_use]
    pub fn last_batch(&self, name: &str) -> Option<Reasons> {
        lock(&self.shared.kinds().get(name)?.merging).last
    }

    /// Returns why the calls of the named kind are not being merged, or `None` if they are.
    #[must_use]
    pub fn why_not_merging(&self, name: &str) -> Option<NotMerging> {
        let kinds = self.shared.kinds();
        kinds.get(name).map_or(Some(NotMerging::NoCalls), |kind| {
            lock(&kind.merging).why_not(clock::now())
        })
    }

    /// Returns the number of entries in windows. Reservations are not included.
    pub(crate) fn backlog(&self) -> u64 {
        self.shared.entries.load(Ordering::Relaxed)
    }

    /// Returns the number of batches whose calls to the service below have not ended. That includes
    /// batches that wait to be resent, and so hold no permit.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.shared.in_flight.load(Ordering::Relaxed)
    }

    pub(crate) fn batch_left(&self) {
        self.shared.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn batch_ended(&self) {
        self.shared.in_flight.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the memory that all queued entries take, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let kinds = self.shared.kinds();
        let bytes = kinds
            .values()
            .map(|kind| kind.bytes.load(Ordering::Relaxed));
        bytes.sum()
    }

    pub(crate) fn settings_of(&self, kind: usize) -> KindSettings {
        self.settings.get(kind).copied().unwrap_or_default()
    }

    pub(crate) fn share(&self, kind: usize, flow: u8) -> Share {
        Share::new(flow, self.settings_of(kind).priority)
    }

    /// Returns whether `kind` is *patient*: its calls stay queued for as long as their callers
    /// wait, instead of being shed after `max_wait`.
    pub(crate) fn is_patient(&self, kind: usize) -> bool {
        self.settings_of(kind).wait == Wait::WhileCallerWaits
    }

    pub(crate) fn wakeup(&self) -> &Wakeup {
        &self.wakeup
    }

    /// Adds `amount` to the counters when entries join a window of `kind`.
    pub fn enqueued(&self, kind: usize, amount: Amount) {
        let SharedCounts {
            entries, batches, ..
        } = &*self.shared;
        entries.fetch_add(amount.entries, Ordering::Relaxed);
        batches.fetch_add(amount.batches, Ordering::Relaxed);
        let bytes = &self.kinds[kind].bytes;
        bytes.fetch_add(amount.bytes, Ordering::Relaxed);
        self.shared.flows.add(amount);
    }

    /// Subtracts `amount` from the counters when entries of `kind` are sent or dropped.
    pub fn dequeued(&self, kind: usize, amount: Amount) {
        let SharedCounts {
            entries, batches, ..
        } = &*self.shared;
        entries.fetch_sub(amount.entries, Ordering::Relaxed);
        batches.fetch_sub(amount.batches, Ordering::Relaxed);
        let bytes = &self.kinds[kind].bytes;
        bytes.fetch_sub(amount.bytes, Ordering::Relaxed);
        self.shared.flows.remove(amount);
    }

    /// Decides like `admit`, for an entry of any flow. Flows take turns, so the entry is judged by
    /// its own flow's backlog.
    #[inline]
    pub(crate) fn admit_amount(
        &self,
        kind: usize,
        Amount { bytes, flow, .. }: Amount,
        slack: Option<Duration>,
        enters: bool,
        bounds: QueueSettings,
    ) -> Result<Duration, (ShedReason, Duration)> {
        let max_wait = self.longest_wait(kind, bounds.max_wait);
        let batches = self.shared.batches.load(Ordering::Relaxed);
        let held = self.kinds[kind].bytes.load(Ordering::Relaxed);
        let (own_batches, own_bytes) = self.shared.flows.scaled_to_all_flows(flow, (batches, held));
        let wait = self.time_for(batches.min(own_batches));
        let mut max_bytes = bounds.max_bytes as u64;
        if own_bytes.saturating_add(bytes) <= max_bytes / 2 {
            max_bytes = max_bytes.saturating_add(max_bytes / HEADROOM);
        }
        // If nothing of this kind is queued, admit even an entry above the bound, which could
        // otherwise never be sent.
        let refused = if held > 0 && held + bytes > max_bytes {
            let soonest = self.spacing().max(MIN_RETRY_AFTER);
            (ShedReason::QueueBytes, wait.max(soonest))
        } else if !self.predicts.load(Ordering::Relaxed) {
            return Ok(max_wait);
        } else if wait > max_wait && !self.is_patient(kind) {
            (ShedReason::QueueWait, wait)
        } else if slack.is_some_and(|slack| !self.may_answer_in_time(kind, wait, slack, enters)) {
            (ShedReason::Deadline, wait)
        } else {
            return Ok(max_wait);
        };
        self.record_shed();
        // Blame the limit for a full queue only if a permit was denied: a linger, a barrier or an
        // outage can fill the queue too. A predicted wait is always due to the limit.
        if refused.0 != ShedReason::QueueBytes || self.is_denied.load(Ordering::Relaxed) {
            self.unsent(kind).on_shed_on_arrival();
        }
        Err(refused)
    }

    /// Records that a call was shed, for `has_refused`.
    fn record_shed(&self) {
        // A higher limit would help only if some window waits for a permit.
        if !self.spacing().is_zero() {
            self.refused.store(true, Ordering::Relaxed);
        }
    }

    /// Records the outcome of sealing a window of `kind`: whether calls were shed, and the timeout
    /// of the batch's callers.
    pub fn sealed<T>(&self, kind: usize, sealed: &Sealed<T>) {
        if !sealed.doomed.is_empty() {
            self.record_shed();
        }
        let patience = sealed.patience().map_or(0, |it| nanos(it.length()));
        self.kinds[kind].patience.store(patience, Ordering::Relaxed);
    }

    /// Returns whether a call was shed while windows waited for permits, and resets that flag.
    pub fn has_refused(&self) -> bool {
        self.refused.swap(false, Ordering::Relaxed)
    }

    /// Adds entries that have reserved a place, but are in no window yet, to the counters.
    pub(crate) fn reserve(&self, kind: usize, amount: Amount) {
        let (reserved, bytes) = (&self.shared.reserved, &self.kinds[kind].bytes);
        reserved.fetch_add(amount.entries, Ordering::Relaxed);
        bytes.fetch_add(amount.bytes, Ordering::Relaxed);
        let batches = 0;
        self.shared.flows.add(Amount { batches, ..amount });
    }

    /// Undoes `reserve`.
    pub(crate) fn release(&self, kind: usize, amount: Amount) {
        let (reserved, bytes) = (&self.shared.reserved, &self.kinds[kind].bytes);
        reserved.fetch_sub(amount.entries, Ordering::Relaxed);
        bytes.fetch_sub(amount.bytes, Ordering::Relaxed);
        let batches = 0;
        self.shared.flows.remove(Amount { batches, ..amount });
    }

    /// Sets the expected time between two finished batches; `None` if batches need not wait for
    /// permits.
    pub fn set_spacing(&self, spacing: Option<Duration>) {
        let spacing = nanos(spacing.unwrap_or_default());
        self.shared.spacing.store(spacing, Ordering::Relaxed);
    }

    /// Updates the latency estimates of `kind` after a reply. The batches of the answered partition
    /// take `mean` on average, and almost always less than `latest`. `latest` is zero while there
    /// are too few samples.
    pub fn learn(&self, kind: usize, mean: Duration, latest: Duration) {
        self.learn_latest(kind, latest);
        self.learn_mean(kind, mean);
    }

    /// Tracks the fastest partition, because one caller's batches may be slow and another's fast.
    /// The estimate falls at once, and rises by `1 / MEMORY` of the difference with each slower
    /// batch.
    fn learn_latest(&self, kind: usize, latest: Duration) {
        let kind = &self.kinds[kind];
        let latest = nanos(latest);
        let soonest = match (kind.latest.load(Ordering::Relaxed), latest) {
            (known, 0) | (0, known) => known,
            (before, latest) => latest.min(before + latest.saturating_sub(before) / MEMORY),
        };
        kind.latest.store(soonest, Ordering::Relaxed);
        kind.answered.store(true, Ordering::Relaxed);
    }

    /// Tracks the slowest partition. The estimate rises at once, and falls by at most `1 / MEMORY`
    /// with each faster batch.
    fn learn_mean(&self, kind: usize, mean: Duration) {
        let batch_time = &self.kinds[kind].batch_time;
        let before = batch_time.load(Ordering::Relaxed);
        let longest = nanos(mean).max(before - before / MEMORY);
        batch_time.store(longest, Ordering::Relaxed);
    }

    /// Returns the mean latency of the slowest partition of `kind`; zero while unknown.
    pub(crate) fn batch_time(&self, kind: usize) -> Duration {
        Duration::from_nanos(self.kinds[kind].batch_time.load(Ordering::Relaxed))
    }

    /// Returns how long an entry of `kind` may wait: `max_wait`, but at least 2.5 times a batch's
    /// latency. That covers the batch in flight and one more.
    ///
    /// Otherwise, if batches took longer than `max_wait`, entries would be shed before they showed
    /// up as a backlog. The limit would then never rise, even if the upstream had spare capacity.
    #[must_use]
    pub fn longest_wait(&self, kind: usize, max_wait: Duration) -> Duration {
        max_wait.max(self.batch_time(kind).saturating_mul(5) / 2)
    }

    /// Returns whether a new entry of `kind` may be answered within its `slack`. The backlog ahead
    /// of the entry needs `drain`, and then the entry's own batch has to be answered.
    ///
    /// That batch's latency depends on the partition, and is only known when the window is sealed.
    /// So an entry is *borderline* if `drain` is not zero and `slack` covers it, but not the
    /// estimated latency too. A borderline entry is admitted if nothing of its kind is queued, and
    /// one more is admitted for each answered batch: an estimate that shed every call would never
    /// be corrected. Only an entry that `enters` a window uses up that allowance; a reservation
    /// does not.
    ///
    /// If both this entry and the latest batch's callers can wait for fewer than `FEW_BATCHES`
    /// batches, the entry is admitted whatever the backlog. The older entries have less time left,
    /// and sealing drops them in favour of entries that can still be served. Otherwise the first
    /// calls to arrive after one batch would fill the next, and would all be answered too late.
    fn may_answer_in_time(
        &self,
        kind: usize,
        drain: Duration,
        slack: Duration,
        enters: bool,
    ) -> bool {
        let kind = &self.kinds[kind];
        let latest = Duration::from_nanos(kind.latest.load(Ordering::Relaxed));
        let patience = Duration::from_nanos(kind.patience.load(Ordering::Relaxed));
        let few = latest.saturating_add(self.spacing().saturating_mul(FEW_BATCHES));
        if !patience.is_zero() && slack.max(patience) < few {
            return true;
        }
        let doubtless = drain.is_zero() || drain.saturating_add(latest) <= slack;
        let is_first = || kind.bytes.load(Ordering::Relaxed) == 0;
        let is_next = || match enters {
            true => kind.answered.swap(false, Ordering::Relaxed),
            false => kind.answered.load(Ordering::Relaxed),
        };
        drain <= slack && (doubtless || is_first() || is_next())
    }

    /// Returns the time between two finished batches; zero while no window waits for a permit.
    fn spacing(&self) -> Duration {
        Duration::from_nanos(self.shared.spacing.load(Ordering::Relaxed))
    }

    /// Returns a lower bound on the time in which the backlog drains: one full batch per spacing,
    /// or zero while permits are free. Small batches cost more per entry, so extrapolating from
    /// their size would shed a burst for a wait that it would not have.
    pub(crate) fn drain_time(&self) -> Duration {
        self.time_for(self.shared.batches.load(Ordering::Relaxed))
    }

    /// Returns the least time in which `parts` can be sent, at one full batch per spacing. A full
    /// batch has `FULL` parts.
    fn time_for(&self, parts: u64) -> Duration {
        let spacing = self.shared.spacing.load(Ordering::Relaxed);
        Duration::from_nanos((parts / FULL).saturating_mul(spacing))
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
