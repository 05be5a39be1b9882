//! An entry, a batch, and the rules by which a user of the layer has them formed.

use std::{
    any::Any,
    hash::Hash,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::SetOnce;
use tower::Service;

use super::{
    Callers, ClosedBy, PartitionLimit, QueueSettings, Reasons, ShedReason, Split, TraceContext,
    Weight, WindowSettings, reply::Reply, window::largest::Verdicts,
};
use crate::{
    limit::{
        Hung, Load, PartitionId, Patience,
        ask::{Ask, asking},
    },
    lock::lock,
};

/// A request, and the way back to its caller.
#[derive(Debug)]
pub struct Entry<Req, P, E> {
    /// The caller's request.
    pub request: Req,
    /// The way back to the caller.
    pub reply: Reply<P, E>,
}

/// A sealed window: what the service below is called with.
///
/// Clones share the requests, so a batch can be sent again without copying any of them.
#[derive(Debug)]
pub struct Batch<Req> {
    /// The requests, oldest first unless a policy sorts them; never empty.
    pub requests: Arc<Vec<Req>>,
    /// The entries in it, by weight: one request may hold several.
    pub entries: u32,
    /// Payload bytes.
    pub bytes: usize,
    /// Why its window was closed.
    pub closed_by: ClosedBy,
    /// When the last of its callers stops waiting or the batch's timeout ends, whichever
    /// comes first; `None` if neither will happen.
    pub deadline: Option<Instant>,
    /// Entries that were still waiting when this batch was sealed.
    pub backlog: u64,
    /// Whether callers were turned away, because too much waited, while the batches before
    /// this one were in flight.
    pub refused: bool,
    /// For how long its callers wait; `None` if they have no deadline.
    pub patience: Option<Patience>,
    /// For the service below to report when the batch's bytes were ready to go.
    pub handed_over: HandedOver,
    /// The batch's span, if it has one that is recorded.
    pub trace: Option<TraceContext>,
    /// Tells which of its callers are still waiting.
    pub callers: Callers,
}

/// When a batch's requests had been merged and handed to the upstream, as reported by the
/// service that did so. Clones share the report.
///
/// A policy's `attempt_timeout` counts from this moment: if nothing reports it, no attempt
/// is given up.
#[derive(Clone, Debug, Default)]
pub struct HandedOver(Arc<Handed>);

#[derive(Debug, Default)]
struct Handed {
    id: Option<PartitionId>,
    is_scout: bool,
    verdicts: Mutex<Verdicts>,
    first: OnceLock<Instant>,
    /// The latest report, if there was more than one.
    again: Mutex<Option<Instant>>,
    /// Callers who had left before the batch was handed over.
    ghosts: AtomicUsize,
    hung: Hung,
    shortcut_below: OnceLock<Duration>,
    /// Set once all callers have left.
    abandoned: SetOnce<()>,
    /// What is dropped only once the callers have been answered.
    kept: Mutex<Option<Box<dyn Any + Send>>>,
}

impl HandedOver {
    pub(super) fn of(id: PartitionId, is_scout: bool) -> Self {
        Self(Arc::new(Handed {
            id: Some(id),
            is_scout,
            ..Handed::default()
        }))
    }

    /// A fresh report for another batch, which waits under the same limit as this one.
    #[doc(hidden)]
    #[must_use]
    pub fn alike(&self) -> Self {
        Self::of(self.0.id.unwrap_or_default(), false)
    }

    /// A fresh report for a batch of no window, whose latency says nothing of theirs.
    #[doc(hidden)]
    #[must_use]
    pub fn apart() -> Self {
        Self::of(PartitionId::APART, false)
    }

    /// Whether the batch is a scout that has not been sent yet. It tests whether the upstream works
    /// in parallel, so it must be free to reach another replica than the batch before it.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unsent_scout(&self) -> bool {
        self.0.is_scout && self.at().is_none()
    }

    /// Reports that the batch was handed over at `at`. If it is reported again, the first
    /// report still counts for [`at`](Self::at), and the latest for [`last`](Self::last).
    pub fn on(&self, at: Instant) {
        if self.0.first.set(at).is_err() {
            *lock(&self.0.again) = Some(at);
        }
    }

    /// Keeps `what` until the callers have been answered, if to drop it wakes another task: a
    /// caller who is alone would wait until tokio has woken a second thread for one of the two.
    pub fn keep(&self, what: impl Send + 'static) {
        *lock(&self.0.kept) = Some(Box::new(what));
    }

    /// Reports, while the batch's call is being polled, that it has taken too long to keep its permit.
    #[doc(hidden)]
    pub fn on_hung(&self) {
        self.0.hung.set();
    }

    /// The latency below which the limit takes the reply for one that skipped the upstream's work.
    #[doc(hidden)]
    #[must_use]
    pub fn shortcut_below(&self) -> Duration {
        self.0.shortcut_below.get().copied().unwrap_or_default()
    }

    /// Whether the batch was handed over more than once: then the time to its answer covers
    /// several sendings.
    pub(super) fn was_resent(&self) -> bool {
        self.resent_at().is_some()
    }

    /// When the batch was last handed over.
    #[must_use]
    pub fn last(&self) -> Option<Instant> {
        self.resent_at().or_else(|| self.at())
    }

    fn resent_at(&self) -> Option<Instant> {
        *lock(&self.0.again)
    }

    /// Reports how many callers have left since the batch was sealed.
    #[doc(hidden)]
    pub fn set_ghosts(&self, ghosts: usize) {
        self.0.ghosts.store(ghosts, Ordering::Relaxed);
    }

    /// Whether the upstream would do work for callers who had already left.
    #[must_use]
    pub fn has_ghosts(&self) -> bool {
        self.ghosts() > 0
    }

    /// Reports that the requests of callers who had left were taken out.
    pub fn clear_ghosts(&self) {
        self.set_ghosts(0);
    }

    /// Resolves once no caller of the batch waits for its answer any more.
    #[doc(hidden)]
    pub async fn abandoned(&self) {
        self.0.abandoned.wait().await;
    }

    pub(super) fn abandon(&self) {
        _ = self.0.abandoned.set(());
    }

    pub(super) fn verdicts(&self) -> Verdicts {
        *lock(&self.0.verdicts)
    }

    pub(super) fn ghosts(&self) -> usize {
        self.0.ghosts.load(Ordering::Relaxed)
    }

    /// When the batch was first handed over.
    #[must_use]
    pub fn at(&self) -> Option<Instant> {
        self.0.first.get().copied()
    }
}

impl<Req> Clone for Batch<Req> {
    fn clone(&self) -> Self {
        Self {
            requests: Arc::clone(&self.requests),
            handed_over: self.handed_over.clone(),
            callers: self.callers.clone(),
            ..*self
        }
    }
}

/// A batch that was never in a window, for testing a service by itself. Each request counts
/// as one entry of its own size.
///
/// ```
/// let batch = ferry_layers::batch::Batch::from(vec!["one", "two"]);
/// assert_eq!((batch.requests.len(), batch.entries), (2, 2));
/// ```
impl<Req> From<Vec<Req>> for Batch<Req> {
    fn from(requests: Vec<Req>) -> Self {
        Self {
            entries: u32::try_from(requests.len()).unwrap_or(u32::MAX),
            bytes: size_of_val(requests.as_slice()),
            closed_by: ClosedBy::Ready,
            deadline: None,
            backlog: 0,
            refused: false,
            patience: None,
            handed_over: HandedOver::default(),
            trace: None,
            callers: Callers::default(),
            requests: Arc::new(requests),
        }
    }
}

impl<Req> Load for Batch<Req> {
    fn entries(&self) -> u32 {
        self.entries
    }

    fn backlog(&self) -> u64 {
        self.backlog
    }

    fn refused(&self) -> bool {
        self.refused
    }

    fn patience(&self) -> Option<Patience> {
        self.patience
    }

    fn partition_id(&self) -> Option<PartitionId> {
        self.handed_over.0.id
    }

    fn hung(&self) -> Option<Hung> {
        Some(self.handed_over.0.hung.clone())
    }

    fn set_shortcut_below(&self, latency: Duration) {
        _ = self.handed_over.0.shortcut_below.set(latency);
    }
}

impl<Req> Batch<Req> {
    /// Reports that the upstream has taken it, or has refused it in a way that its size may explain.
    #[doc(hidden)]
    pub fn report_taken(&self, is_taken: bool) {
        let size = [self.entries.into(), self.bytes as u64];
        lock(&self.handed_over.0.verdicts).add(size, self.requests.len(), is_taken);
    }

    /// Reports that the upstream has refused it for its bytes, or else for its entries.
    #[doc(hidden)]
    pub fn report_too_large(&self, in_bytes: bool) {
        self.report_taken(false);
        lock(&self.handed_over.0.verdicts).blamed = Some(in_bytes.into());
    }

    /// Reports that it exceeds a configured limit on a request's bytes.
    #[doc(hidden)]
    pub fn report_body_limit(&self) {
        self.report_too_large(true);
        lock(&self.handed_over.0.verdicts).is_certain = true;
    }

    /// Reports that its refusal was a timeout, which need not be about its size.
    #[doc(hidden)]
    pub fn report_cut_off(&self) {
        lock(&self.handed_over.0.verdicts).may_be_stray = true;
    }

    /// Reports that it is resent in halves, after a refusal that `took` this long.
    #[doc(hidden)]
    pub fn report_bisected(&self, took: Duration) {
        let mut verdicts = lock(&self.handed_over.0.verdicts);
        verdicts.bisected_after.get_or_insert(took);
    }

    /// Waits until `below` is ready to send a part of this batch again, under the limit of its kind.
    #[doc(hidden)]
    pub async fn until_ready<S: Service<Self>>(&self, below: &mut S) -> Result<(), S::Error> {
        let ask = Ask::One(self.partition_id().unwrap_or_default());
        std::future::poll_fn(|cx| asking(ask.clone(), || below.poll_ready(cx)).0).await
    }
}

/// Which requests may share a batch, what they weigh and how long they may wait: the rules
/// that a user gives to [`BatchLayer`](super::BatchLayer).
///
/// `partition`, `weight` and `deadline` are called in the caller's own `call`, and a panic
/// in one of them reaches that caller alone. The other methods are also called by the one
/// task that serves all callers. A panic in one that returns a value then ends the service,
/// and every later call fails with [`BatchError::Closed`](super::BatchError::Closed). A
/// panic in one that only reports something (`overflowed`, `shed`, `sealed`, `answered`) harms
/// no other caller.
pub trait Coalesce<Req>: Send + Sync + 'static {
    /// What a request is grouped by: requests of one partition may share a batch, others never do.
    type Partition: Clone + Eq + Hash + Send + Sync + 'static;

    /// The partition of a request.
    fn partition(&self, request: &Req) -> Self::Partition;

    /// An equal partition, for a window to keep. The window may stay for long after the request
    /// that opened it, so this one must not refer to that request's memory.
    fn detached(&self, partition: &Self::Partition) -> Self::Partition {
        partition.clone()
    }

    /// The names of all kinds of partitions. The bytes that wait are bounded for each kind,
    /// not for each partition. Services that count their queues together
    /// ([`BatchLayer::beside`](super::BatchLayer::beside)) share the bound of a kind by its name.
    fn kinds(&self) -> Vec<String> {
        vec![String::new()]
    }

    /// The kind of a partition, as its index in [`Coalesce::kinds`].
    fn kind(&self, _partition: &Self::Partition) -> usize {
        0
    }

    /// A partition's flow, which must never change. Flows take turns at the permits, and each has
    /// a share of the queue; within one, the oldest request leaves first. Hash callers into flows,
    /// as stochastic fair queueing does. By default there is one.
    fn flow(&self, _partition: &Self::Partition) -> u8 {
        0
    }

    /// What a request adds to a batch.
    ///
    /// By default the bytes are the size of `Req` itself, without the memory that it owns:
    /// a `String` counts as 24 bytes, however long it is. If your requests own memory,
    /// return how much; otherwise the bounds in bytes hold nothing back.
    fn weight(&self, _request: &Req) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: size_of::<Req>(),
        }
    }

    /// Hashes of the keys that may occur only once in a batch; empty if the request has
    /// none. A request waits for the next batch if this one already has one of its keys.
    fn keys<'a>(&self, _request: &'a Req) -> &'a [u64] {
        &[]
    }

    /// The most entries of a batch that begins with this request. Unlike the window's own bound,
    /// which applies too, it may change while requests wait. By default there is none.
    fn max_entries(&self, _request: &Req) -> u32 {
        u32::MAX
    }

    /// Like `max_entries`, given how long the request has `waited` for its batch.
    #[doc(hidden)]
    fn max_entries_after(&self, request: &Req, _waited: Duration) -> u32 {
        self.max_entries(request)
    }

    /// The most bytes of a batch that begins with this request. Unlike the window's own bound,
    /// which applies too, it may change while requests wait. By default there is none.
    fn max_bytes(&self, _request: &Req) -> usize {
        usize::MAX
    }

    /// When the request's caller stops waiting, by tokio's clock: in a test that pauses the
    /// clock, count from `tokio::time::Instant::now().into_std()`. A request that has a
    /// deadline must be submitted within a tokio runtime.
    fn deadline(&self, _request: &Req) -> Option<Instant> {
        None
    }

    /// The bounds of a partition's window. They must never change, since what waits is counted in
    /// parts of a full window. For other bounds, build another service
    /// [`beside`](super::BatchLayer::beside) this one's queue.
    fn window(&self, _partition: &Self::Partition) -> WindowSettings {
        WindowSettings::default()
    }

    /// The bounds of the queue, for all partitions of this one's kind together.
    fn queue(&self, _partition: &Self::Partition) -> QueueSettings {
        QueueSettings::default()
    }

    /// How long a batch may take after it was sent. Callers that still wait then get
    /// [`BatchError::TimedOut`](super::BatchError::TimedOut). `None` means no limit.
    ///
    /// The call itself goes on and keeps its permit, since the upstream may still be at work on
    /// it. So give the service below a timeout, too: a call that never ends holds its place for
    /// ever.
    fn timeout(&self, _partition: &Self::Partition) -> Option<Duration> {
        None
    }

    /// What bounds the number of partitions like this one; `None` if there can only be few.
    fn partition_limit(
        &self,
        _partition: &Self::Partition,
    ) -> Option<PartitionLimit<Self::Partition>> {
        None
    }

    /// Called when an entry has to leave alone because there are too many partitions.
    fn overflowed(&self, _partition: &Self::Partition, _entries: u32) {}

    /// Called when entries are refused for load.
    fn shed(&self, _partition: &Self::Partition, _entries: u32, _reason: ShedReason) {}

    /// Called when a window is sealed, even if nothing was left in it to send.
    fn sealed(&self, _partition: &Self::Partition, _sealing: &Sealing<'_>) {}

    /// Called when a batch leaves.
    #[doc(hidden)]
    fn departs(&self, _partition: &Self::Partition, _requests: &[Req], _reasons: &Reasons) {}

    /// Called when a batch has been answered.
    fn answered(&self, _partition: &Self::Partition, _answering: &Answering<'_>) {}
}

/// What happened when a window was sealed.
#[derive(Debug)]
pub struct Sealing<'a> {
    /// When it was sealed.
    pub now: Instant,
    /// Entries that leave as a batch.
    pub entries: u32,
    /// Their payload bytes.
    pub bytes: usize,
    /// Why the window was closed.
    pub closed_by: ClosedBy,
    /// When each request that leaves had arrived.
    pub arrivals: &'a [Instant],
    /// Requests that were dropped because their caller had left.
    pub cancelled: usize,
    /// Requests that were dropped because their deadline had passed.
    pub expired: usize,
}

/// What became of a batch.
#[derive(Debug)]
pub struct Answering<'a> {
    /// When its callers had been answered.
    pub now: Instant,
    /// When its window began to wait for the service below to become ready.
    pub asked: Instant,
    /// When it was sent.
    pub sent: Instant,
    /// When its bytes had been handed over, if the service below reported it.
    pub handed_over: Option<Instant>,
    /// When the answer came, or the wait for it was given up.
    pub answered: Instant,
    /// When each of its requests had arrived.
    pub arrivals: &'a [Instant],
    /// The entries in it.
    pub entries: u32,
    /// Requests whose caller had left by the time the answer came.
    pub abandoned: usize,
    /// Requests whose caller had left before the batch was handed over.
    pub ghosts: usize,
    /// Entries, by weight, that the upstream accepted.
    pub committed: u32,
    /// Entries, by weight, that the upstream answered with an error of their own.
    pub own_errors: u32,
}

/// How long a batch spent in each stage. The stages follow each other without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stages {
    /// From its first request's arrival until its window was due: waiting for company.
    pub queue: Duration,
    /// From then until it was sealed: waiting for a permit.
    pub permit: Duration,
    /// From then until its bytes were handed over: merging them.
    pub wire: Duration,
    /// From then until the answer came.
    pub upstream: Duration,
    /// From then until every caller had its own answer.
    pub reply: Duration,
}

impl Answering<'_> {
    /// How long the batch spent in each stage. If the service below did not report when it
    /// handed the batch over, all of its time counts as the upstream's.
    #[must_use]
    pub fn stages(&self) -> Stages {
        let oldest = self.arrivals.iter().min().copied().unwrap_or(self.asked);
        let handed_over = self.handed_over.unwrap_or(self.sent);
        // An answer may have been given up before the batch was handed over.
        let handed_over = handed_over.min(self.answered);
        Stages {
            queue: self.asked.saturating_duration_since(oldest),
            permit: self.sent.saturating_duration_since(self.asked.max(oldest)),
            wire: handed_over.saturating_duration_since(self.sent),
            upstream: self.answered.saturating_duration_since(handed_over),
            reply: self.now.saturating_duration_since(self.answered),
        }
    }
}

/// What one caller gets of the answer of the service `S`.
pub type PartOf<S, Req> =
    <<S as Service<Batch<Req>>>::Response as Split<<S as Service<Batch<Req>>>::Error>>::Part;
