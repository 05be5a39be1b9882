//! The queue in front of the upstream, as callers see it. Its counts and its pace are one
//! atomic each, so admitting a request takes no lock and no message to the worker.
//!
//! The scheduler tells it what leaves the windows, and what the upstream does.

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
    admit::bypass::{Bypass, Skip},
    admit::flows::{Flows, Share},
    admit::leavers::Leavers,
    admit::unsent::{UnsentCounter, UnsentOfKind},
    admit::waiter::Waiter,
    schedule::latest::{BatchNote, Latest, Obstacles},
    schedule::merging::{NotMerging, Reasons},
    wakeup::Wakeup,
    weight::{Amount, FULL},
    window::largest::LargestBatch,
};
use crate::{clock, limit, lock::lock};

/// After this many batches of other partitions, the partition that is answered soonest and
/// the one whose batches take longest are all but forgotten.
const MEMORY: u64 = 16;

/// The shortest time after which a caller who found the queue full is told to retry. Less
/// than one batch may fill the queue, and the computed wait is then zero.
const MIN_RETRY_AFTER: Duration = Duration::from_millis(1);

/// Whoever can wait for fewer batches than this has to come at the right moment, shortly before a
/// permit does. Admission cannot tell when that is.
const FEW_BATCHES: u32 = 4;

/// A flow that holds less than half of an equal share may exceed the bound in bytes by that bound
/// divided by this.
const HEADROOM: u64 = 4;

/// The most partitions whose largest batch is remembered beyond their windows.
const MAX_REMEMBERED: usize = 1_024;

/// What waits in front of the upstream, readable without a lock.
#[derive(Debug)]
pub struct Queue {
    shared: Arc<SharedCounts>,
    /// Indexed by the partitions' kind.
    kinds: Box<[Arc<KindState>]>,
    /// Kinds beyond its end have the defaults.
    pub(crate) settings: Vec<KindSettings>,
    wakeup: Wakeup,
    /// Whether a caller was turned away since the last batch left.
    refused: AtomicBool,
    /// By kind. One is open if its calls lately could not share batches (`merging.rs`).
    pub(crate) bypasses: Box<[Arc<Bypass>]>,
    /// Whether calls are refused on arrival for the wait that the pace predicts.
    predicts: AtomicBool,
    /// Whether a window is due, and the limit has denied a permit.
    is_denied: AtomicBool,
    /// Whether every window is due at once, as in a drain.
    is_flushing: AtomicBool,
}

/// Shared by all services that queue for one upstream. After a reload the windows of the old
/// policy drain while those of the new one fill, and the bounds hold for both together.
#[derive(Debug, Default)]
struct SharedCounts {
    entries: AtomicU64,
    /// Entries that have reserved a place and are in no window yet.
    reserved: AtomicU64,
    /// Batches that have left and have not ended.
    in_flight: AtomicU64,
    /// In units of which [`FULL`] are one batch.
    batches: AtomicU64,
    /// Nanoseconds between two finished batches; 0 while nobody waits for a permit.
    spacing: AtomicU64,
    flows: Flows,
    hasher: RandomState,
    /// The sizes at which the upstream refuses batches. They outlive idle windows and reloads.
    largest: Mutex<BTreeMap<limit::PartitionId, LargestBatch>>,
    /// Every kind that there has been, by name.
    kinds: Mutex<BTreeMap<String, Arc<KindState>>>,
}

/// What is known about the partitions of one kind.
#[derive(Debug, Default)]
struct KindState {
    /// It stays the same across reloads.
    number: u64,
    merging: Mutex<Latest>,
    leavers: Arc<Mutex<Leavers>>,
    /// Bytes that wait, in memory.
    bytes: AtomicU64,
    /// Nanoseconds within which a batch is almost certainly answered, for the partition that
    /// is answered soonest; 0 while unknown.
    latest: AtomicU64,
    /// Nanoseconds that a batch takes, for the partition whose batches take longest; 0 while
    /// unknown.
    batch_time: AtomicU64,
    /// Whether a batch has been answered since the last entry in doubt was let in.
    answered: AtomicBool,
    /// Nanoseconds for which the callers of the latest batch wait in all; 0 if they have no
    /// deadline, or if the latest sealing left nobody.
    patience: AtomicU64,
    unsent: UnsentCounter,
}

impl SharedCounts {
    fn kinds(&self) -> MutexGuard<'_, BTreeMap<String, Arc<KindState>>> {
        // Insertions only, so a panic leaves nothing half done.
        lock(&self.kinds)
    }
}

impl Queue {
    /// A queue for partitions of these kinds.
    #[must_use]
    pub fn new(kinds: Vec<String>) -> Self {
        Self::counted(Arc::default(), kinds)
    }

    /// A queue of its own, whose contents are counted together with this one's.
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

    /// Entries that wait, in a window or with a reserved place.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.backlog() + self.shared.reserved.load(Ordering::Relaxed)
    }

    /// The names of the kinds of which entries wait.
    #[doc(hidden)]
    #[must_use]
    pub fn waiting_kinds(&self) -> Vec<String> {
        let kinds = self.shared.kinds();
        let waiting = kinds
            .iter()
            .filter(|(_, kind)| kind.bytes.load(Ordering::Relaxed) > 0);
        waiting.map(|(name, _)| name.clone()).collect()
    }

    /// While this is set, no entry waits for a linger or the pace. Batches still need their permits.
    #[doc(hidden)]
    pub fn set_flushing(&self, is_flushing: bool) {
        self.is_flushing.store(is_flushing, Ordering::Relaxed);
        self.wakeup.wake();
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.is_flushing.load(Ordering::Relaxed)
    }

    /// Whether a call of some kind may skip the windows: it would find no company, and overtake nobody.
    #[doc(hidden)]
    #[inline]
    pub fn may_be_skipped(&self) -> bool {
        self.bypasses.iter().any(|bypass| bypass.is_open()) && self.entries() == 0
    }

    /// Whether the calls of this kind lately found nothing to merge with.
    #[doc(hidden)]
    #[inline]
    pub fn is_futile(&self, kind: usize) -> bool {
        self.bypasses[kind].is_open()
    }

    /// Lets a call of such a kind skip its window, unless it may have company.
    #[doc(hidden)]
    pub fn skip(&self, kind: usize, id: limit::PartitionId) -> Option<Skip> {
        self.bypasses[kind].skip(id)
    }

    /// Under a rule that sizes batches, their spacing predicts no wait, and overload needs the newest
    /// calls. So calls are then shed only once they have waited.
    pub(crate) fn set_predicts(&self, predicts: bool) {
        self.predicts.store(predicts, Ordering::Relaxed);
    }

    pub(crate) fn set_denied(&self, is_denied: bool) {
        self.is_denied.store(is_denied, Ordering::Relaxed);
    }

    pub(crate) fn unsent(&self, kind: usize) -> &UnsentCounter {
        &self.kinds[kind].unsent
    }

    /// The calls that have ended unsent behind the limit since this was last asked, in all queues
    /// that are counted together.
    #[doc(hidden)]
    pub fn take_unsent(&self) -> Vec<UnsentOfKind> {
        let kinds = self.shared.kinds();
        kinds
            .iter()
            .filter_map(|(name, kind)| kind.unsent.take(name, kind.number))
            .collect()
    }

    /// The name of every kind that there has been, by the number that the limit knows it by.
    #[doc(hidden)]
    pub fn kind_names(&self) -> BTreeMap<u64, String> {
        let kinds = self.shared.kinds();
        let named = kinds.iter().map(|(name, kind)| (kind.number, name.clone()));
        named.collect()
    }

    /// What the limit calls a `partition` of this kind.
    #[doc(hidden)]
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

    /// The upstream is another from now on, and may take other sizes.
    #[doc(hidden)]
    pub fn forget_largest(&self) {
        lock(&self.shared.largest).clear();
    }

    pub(crate) fn leavers(&self, kind: usize) -> MutexGuard<'_, Leavers> {
        lock(&self.kinds[kind].leavers)
    }

    /// For a caller of this kind who has sent no deadline, and waits `since` then.
    #[doc(hidden)]
    #[must_use]
    pub fn waiter(&self, kind: usize, since: Instant) -> Waiter {
        let leavers = Some(Arc::clone(&self.kinds[kind].leavers));
        Waiter { leavers, since }
    }

    pub(crate) fn note_batch(&self, now: Instant, kind: usize, note: BatchNote) {
        lock(&self.kinds[kind].merging).note(now, note);
    }

    /// What has lately kept apart the calls of the kind with this `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn obstacles(&self, name: &str) -> Obstacles {
        let kinds = self.shared.kinds();
        kinds.get(name).map_or_else(Obstacles::default, |kind| {
            lock(&kind.merging).obstacles(clock::now())
        })
    }

    /// The reasons for the last batch of the kind with this `name`.
    #[doc(hidden)]
    #[must_use]
    pub fn last_batch(&self, name: &str) -> Option<Reasons> {
        lock(&self.shared.kinds().get(name)?.merging).last
    }

    /// Why calls of the kind with this `name` are not being merged; `None` if they are.
    #[doc(hidden)]
    #[must_use]
    pub fn why_not_merging(&self, name: &str) -> Option<NotMerging> {
        let kinds = self.shared.kinds();
        kinds.get(name).map_or(Some(NotMerging::NoCalls), |kind| {
            lock(&kind.merging).why_not(clock::now())
        })
    }

    /// Entries that wait in windows.
    pub(crate) fn backlog(&self) -> u64 {
        self.shared.entries.load(Ordering::Relaxed)
    }

    /// Batches that have left and whose calls to the service below have not ended, whether they
    /// hold a permit or wait to be sent again.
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

    /// Bytes that wait, in memory.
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

    pub(crate) fn is_patient(&self, kind: usize) -> bool {
        self.settings_of(kind).wait == Wait::WhileCallerWaits
    }

    pub(crate) fn wakeup(&self) -> &Wakeup {
        &self.wakeup
    }

    /// Counts what joins a window of this kind.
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

    /// Counts what has left a window of this kind, whatever became of it.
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

    /// Judges by what already waits whether an entry of this kind, which takes `bytes` in
    /// memory, can be served in time. It may wait for as long as `bounds` say, or where batches
    /// are slow for as long as [`longest_wait`](Self::longest_wait) says; and it must be
    /// answered within its `slack`, the time to its deadline. `enters` says whether it joins a
    /// window now, or only reserves a place.
    ///
    /// Returns how long it may wait.
    ///
    /// # Errors
    /// The reason why it cannot, and the time in which what waits now will have left.
    #[inline]
    pub fn admit(
        &self,
        kind: usize,
        bytes: u64,
        slack: Option<Duration>,
        enters: bool,
        bounds: QueueSettings,
    ) -> Result<Duration, (ShedReason, Duration)> {
        let amount = Amount {
            bytes,
            ..Amount::default()
        };
        self.admit_amount(kind, amount, slack, enters, bounds)
    }

    /// Like `admit`, for an entry of any flow. Flows take turns, so the entry is judged by what its
    /// own flow has queued.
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
        let (own_batches, own_bytes) = self.shared.flows.as_if_all(flow, (batches, held));
        let wait = self.time_for(batches.min(own_batches));
        let mut max_bytes = bounds.max_bytes as u64;
        if own_bytes.saturating_add(bytes) <= max_bytes / 2 {
            max_bytes = max_bytes.saturating_add(max_bytes / HEADROOM);
        }
        // Where nothing waits, even an entry above the bound is let in: otherwise it would
        // never be.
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
        self.turned_away();
        // A linger, a barrier or an outage can fill the queue too. Only the limit makes a predicted wait.
        if refused.0 != ShedReason::QueueBytes || self.is_denied.load(Ordering::Relaxed) {
            self.unsent(kind).on_shed_on_arrival();
        }
        Err(refused)
    }

    fn turned_away(&self) {
        // Where nobody waits for a permit, a larger limit would help nobody.
        if !self.spacing().is_zero() {
            self.refused.store(true, Ordering::Relaxed);
        }
    }

    /// A window of this kind was sealed.
    pub fn sealed<T>(&self, kind: usize, sealed: &Sealed<T>) {
        if !sealed.doomed.is_empty() {
            self.turned_away();
        }
        let patience = sealed.patience().map_or(0, |it| nanos(it.length()));
        self.kinds[kind].patience.store(patience, Ordering::Relaxed);
    }

    /// Whether a caller was turned away, because of what waits for a permit, since this was
    /// last asked.
    pub fn has_refused(&self) -> bool {
        self.refused.swap(false, Ordering::Relaxed)
    }

    /// Counts entries that have reserved a place and are in no window yet.
    pub(crate) fn reserve(&self, kind: usize, amount: Amount) {
        let (reserved, bytes) = (&self.shared.reserved, &self.kinds[kind].bytes);
        reserved.fetch_add(amount.entries, Ordering::Relaxed);
        bytes.fetch_add(amount.bytes, Ordering::Relaxed);
        let batches = 0;
        self.shared.flows.add(Amount { batches, ..amount });
    }

    /// Counts them no longer.
    pub(crate) fn release(&self, kind: usize, amount: Amount) {
        let (reserved, bytes) = (&self.shared.reserved, &self.kinds[kind].bytes);
        reserved.fetch_sub(amount.entries, Ordering::Relaxed);
        bytes.fetch_sub(amount.bytes, Ordering::Relaxed);
        let batches = 0;
        self.shared.flows.remove(Amount { batches, ..amount });
    }

    /// Sets the time between the batches that the upstream takes; `None` if batches need not wait.
    pub fn set_spacing(&self, spacing: Option<Duration>) {
        let spacing = nanos(spacing.unwrap_or_default());
        self.shared.spacing.store(spacing, Ordering::Relaxed);
    }

    /// A batch of this kind was answered. Those of its partition take `mean` on average, and
    /// the next one will be answered within `latest`, which is zero if too few are known.
    pub fn learn(&self, kind: usize, mean: Duration, latest: Duration) {
        self.learn_latest(kind, latest);
        self.learn_mean(kind, mean);
    }

    /// One caller's batches may be heavy and another's light, so the quickest partition counts,
    /// and is forgotten if no more come from it.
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

    fn learn_mean(&self, kind: usize, mean: Duration) {
        let batch_time = &self.kinds[kind].batch_time;
        let before = batch_time.load(Ordering::Relaxed);
        let longest = nanos(mean).max(before - before / MEMORY);
        batch_time.store(longest, Ordering::Relaxed);
    }

    /// How long a batch of this kind takes; zero while unknown.
    pub(crate) fn batch_time(&self, kind: usize) -> Duration {
        Duration::from_nanos(self.kinds[kind].batch_time.load(Ordering::Relaxed))
    }

    /// How long an entry of this kind may wait if its policy says `max_wait`: at least for
    /// the batch under way and one more. Otherwise, if batches took longer than `max_wait`,
    /// nothing would ever be seen waiting behind one, and the limit would stay where it began
    /// although the upstream has room for more.
    #[must_use]
    pub fn longest_wait(&self, kind: usize, max_wait: Duration) -> Duration {
        max_wait.max(self.batch_time(kind).saturating_mul(5) / 2)
    }

    /// Whether an entry of this kind that comes now may be answered within its `slack`: after
    /// what stands before it, which takes `drain`, and after its own batch.
    ///
    /// How long its own batch takes is known for its partition alone, and only when the
    /// window is sealed. So an entry in doubt is let in if none of its kind waits, and one
    /// more is let in for each batch that is answered: an estimate that kept everybody out
    /// would never be corrected. Only an entry that `enters` a window uses this up, not one
    /// that merely reserves a place.
    ///
    /// If it can wait for few batches only, and so could those who left last, it is let in whatever
    /// stands before it. Those have less time left, and the sealing drops them in favour of whoever
    /// can still be served. Otherwise the first to come after a batch has left would take all places
    /// in the next one, and all of them would be answered too late.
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

    /// The time between two batches; zero while they need not wait.
    fn spacing(&self) -> Duration {
        Duration::from_nanos(self.shared.spacing.load(Ordering::Relaxed))
    }

    /// The least time in which what waits can leave: in full batches, one every spacing, or
    /// at once while permits are free. It is a lower bound, so that a burst behind small
    /// batches, which cost more for each entry, is not refused for a wait that it would not have.
    pub(crate) fn drain_time(&self) -> Duration {
        self.time_for(self.shared.batches.load(Ordering::Relaxed))
    }

    /// The least time in which `parts` can leave, at one full batch per spacing. A full batch has
    /// `FULL` parts.
    fn time_for(&self, parts: u64) -> Duration {
        let spacing = self.shared.spacing.load(Ordering::Relaxed);
        Duration::from_nanos((parts / FULL).saturating_mul(spacing))
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
