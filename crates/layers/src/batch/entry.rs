//! The types that users of the batch layer work with: the [`Batch`] that the service below
//! receives, the [`Coalesce`] trait that says how batches are formed, and the events reported to
//! it.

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

/// A request, with the channel for its answer.
#[derive(Debug)]
pub struct Entry<Req, P, E> {
    /// The caller's request.
    pub request: Req,
    /// The channel on which the caller is answered.
    pub(super) reply: Reply<P, E>,
}

/// The requests cut from one window. The service below is called with a batch.
///
/// Clones share the requests, so a batch can be sent again without copying any of them.
#[derive(Debug)]
pub struct Batch<Req> {
    /// The requests; never empty. The oldest comes first, unless a policy sorts them or a request
    /// was held back because of its [keys](Coalesce::keys).
    pub requests: Arc<Vec<Req>>,
    /// The number of entries. One request may hold several.
    pub entries: u32,
    /// Payload bytes.
    pub bytes: usize,
    /// Why its window was closed.
    pub closed_by: ClosedBy,
    /// The latest deadline of its callers, or the end of the batch's timeout if that is earlier.
    /// `None` if there is no timeout and some caller has no deadline.
    pub deadline: Option<Instant>,
    /// The entries that were still queued under the same limit when this batch was sealed.
    pub backlog: u64,
    /// Whether calls were shed because of the backlog within about the last round trip.
    pub refused: bool,
    /// The arrival and the deadline of its middle call; `None` if that call has no deadline.
    pub patience: Option<Patience>,
    /// Lets the service below report when it handed the batch to the upstream.
    pub handed_over: HandedOver,
    /// The batch's span, if one is being recorded.
    pub trace: Option<TraceContext>,
    /// Shows which of the batch's callers are still waiting.
    pub callers: Callers,
}

/// Records when a batch's merged request was handed to the upstream. The service that sends the
/// request reports that time. Clones share the record.
///
/// A policy's `attempt_timeout` starts at that time, so it never expires if no time is reported.
#[derive(Clone, Debug, Default)]
pub struct HandedOver(Arc<HandedOverState>);

#[derive(Debug, Default)]
struct HandedOverState {
    id: Option<PartitionId>,
    is_scout: bool,
    verdicts: Mutex<Verdicts>,
    first: OnceLock<Instant>,
    /// The time of the latest handover, if there was more than one.
    again: Mutex<Option<Instant>>,
    /// The number of callers who had left before the batch was handed over.
    ghosts: AtomicUsize,
    hung: Hung,
    shortcut_below: OnceLock<Duration>,
    /// Set once all callers have left.
    abandoned: SetOnce<()>,
    /// A value that must not be dropped until the callers have been answered; see `keep`.
    kept: Mutex<Option<Box<dyn Any + Send>>>,
}

impl HandedOver {
    pub(super) fn of(id: PartitionId, is_scout: bool) -> Self {
        Self(Arc::new(HandedOverState {
            id: Some(id),
            is_scout,
            ..HandedOverState::default()
        }))
    }

    /// Returns a fresh record for another batch, such as an audit, that waits under the same limit
    /// as this one.
    #[doc(hidden)]
    #[must_use]
    pub fn alike(&self) -> Self {
        Self::of(self.0.id.unwrap_or_default(), false)
    }

    /// Returns a fresh record for a batch that comes from no window. Such batches have a limit of
    /// their own, since their latency says nothing about that of other batches.
    #[doc(hidden)]
    #[must_use]
    pub fn apart() -> Self {
        Self::of(PartitionId::APART, false)
    }

    /// Returns whether the batch is a scout that has not been sent yet. A scout tests whether the
    /// upstream works in parallel, so it must be free to go to another replica than the previous
    /// batch.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unsent_scout(&self) -> bool {
        self.0.is_scout && self.at().is_none()
    }

    /// Reports that the batch was handed over at `at`. After several reports, [`at`](Self::at)
    /// returns the first and [`last`](Self::last) the latest.
    pub fn on(&self, at: Instant) {
        if self.0.first.set(at).is_err() {
            *lock(&self.0.again) = Some(at);
        }
    }

    /// Keeps `what` alive until the callers have been answered. Use this for a value whose drop
    /// wakes another task. If that task and a lone caller were woken together, the caller might
    /// have to wait for tokio to wake a second thread.
    pub fn keep(&self, what: impl Send + 'static) {
        *lock(&self.0.kept) = Some(Box::new(what));
    }

    /// Reports that the batch has hung, so that the limit layer releases its permit while the call
    /// continues. Call this while the batch's future is being polled.
    #[doc(hidden)]
    pub fn on_hung(&self) {
        self.0.hung.set();
    }

    /// Returns the latency below which the limiter assumes that a reply skipped the upstream's
    /// work, as a cache hit does.
    #[doc(hidden)]
    #[must_use]
    pub fn shortcut_below(&self) -> Duration {
        self.0.shortcut_below.get().copied().unwrap_or_default()
    }

    /// Returns whether the batch was handed over more than once. Its latency then spans several
    /// attempts.
    pub(super) fn was_resent(&self) -> bool {
        self.resent_at().is_some()
    }

    /// Returns when the batch was last handed over.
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

    /// Returns whether the batch has *ghosts*: requests whose callers left before the handover.
    #[must_use]
    pub fn has_ghosts(&self) -> bool {
        self.ghosts() > 0
    }

    /// Reports that the requests of callers who had left have been removed from the batch.
    pub fn clear_ghosts(&self) {
        self.set_ghosts(0);
    }

    /// Resolves once no caller waits for the batch's answer any more.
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

    /// Returns when the batch was first handed over.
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

/// Builds a batch without a window, for example to test a service in isolation. Each request counts
/// as one entry of `size_of::<Req>()` bytes.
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
    /// Reports that the upstream accepted the batch or, if `is_taken` is false, rejected it with an
    /// error that the batch's size may explain.
    #[doc(hidden)]
    pub fn report_taken(&self, is_taken: bool) {
        let size = [self.entries.into(), self.bytes as u64];
        lock(&self.handed_over.0.verdicts).add(size, self.requests.len(), is_taken);
    }

    /// Reports that the upstream rejected the batch as too large: in bytes if `in_bytes` is true,
    /// and otherwise in entries.
    #[doc(hidden)]
    pub fn report_too_large(&self, in_bytes: bool) {
        self.report_taken(false);
        lock(&self.handed_over.0.verdicts).blamed = Some(in_bytes.into());
    }

    /// Reports that the batch exceeds a configured limit on the bytes of a request.
    #[doc(hidden)]
    pub fn report_body_limit(&self) {
        self.report_too_large(true);
        lock(&self.handed_over.0.verdicts).is_certain = true;
    }

    /// Reports that the batch's failure was a timeout, which may be unrelated to its size.
    #[doc(hidden)]
    pub fn report_cut_off(&self) {
        lock(&self.handed_over.0.verdicts).may_be_stray = true;
    }

    /// Reports that the batch is being resent in halves, after a rejection that `took` this long.
    #[doc(hidden)]
    pub fn report_bisected(&self, took: Duration) {
        let mut verdicts = lock(&self.handed_over.0.verdicts);
        verdicts.bisected_after.get_or_insert(took);
    }

    /// Waits until `below` is ready, asking for a permit under the limit of this batch's partition.
    /// Use this to resend the batch or a part of it.
    #[doc(hidden)]
    pub async fn until_ready<S: Service<Self>>(&self, below: &mut S) -> Result<(), S::Error> {
        let ask = Ask::One(self.partition_id().unwrap_or_default());
        std::future::poll_fn(|cx| asking(ask.clone(), || below.poll_ready(cx)).0).await
    }
}

/// The rules that a user gives to [`BatchLayer`](super::BatchLayer): which requests may share a
/// batch, how large they are, and how long they may wait.
///
/// `partition`, `weight` and `deadline` run only in the caller's own `call`, so a panic in them
/// affects only that caller. The other methods that return a value may also run in the worker task,
/// which serves all callers. A panic there ends the service, and every later call fails with
/// [`BatchError::Closed`](super::BatchError::Closed). A panic in an event callback (`overflowed`,
/// `shed`, `sealed`, `answered`) affects no other caller.
pub trait Coalesce<Req>: Send + Sync + 'static {
    /// The key by which requests are grouped. Only requests of the same partition may share a
    /// batch.
    type Partition: Clone + Eq + Hash + Send + Sync + 'static;

    /// Returns the partition of `request`.
    fn partition(&self, request: &Req) -> Self::Partition;

    /// Returns an equal partition for a window to keep. The window may long outlive the request
    /// that opened it, so the result must not refer to that request's memory.
    fn detached(&self, partition: &Self::Partition) -> Self::Partition {
        partition.clone()
    }

    /// Returns the names of all *kinds*. A kind is a group of partitions, such as those of one gRPC
    /// method, and the bound on queued bytes applies to each kind as a whole. Services that share a
    /// queue ([`BatchLayer::beside`](super::BatchLayer::beside)) share that bound between kinds of
    /// the same name.
    fn kinds(&self) -> Vec<String> {
        vec![String::new()]
    }

    /// Returns the partition's kind, as an index into [`Coalesce::kinds`].
    fn kind(&self, _partition: &Self::Partition) -> usize {
        0
    }

    /// Returns the partition's *flow*, which must never change. Flows take turns at the permits,
    /// and each has a fair share of the queue. Within a flow, the oldest request is sent first,
    /// except under overload. Hash callers into flows, as stochastic fair queueing does. By default
    /// there is one flow.
    fn flow(&self, _partition: &Self::Partition) -> u8 {
        0
    }

    /// Returns the entries and bytes that a request adds to a batch.
    ///
    /// By default the bytes are the size of `Req` itself, without the memory that it owns: a
    /// `String` counts as 24 bytes, however long it is. If your requests own memory, include it;
    /// otherwise the bounds in bytes have no real effect.
    fn weight(&self, _request: &Req) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: size_of::<Req>(),
        }
    }

    /// Returns the hashes of the request's keys that may occur only once in a batch; none by
    /// default. If a batch already has one of those keys, the request waits for a later batch.
    fn keys<'a>(&self, _request: &'a Req) -> &'a [u64] {
        &[]
    }

    /// Returns the most entries of a batch that begins with this request; unbounded by default. The
    /// window's own bound applies too. Unlike that bound, this one may change while requests wait.
    fn max_entries(&self, _request: &Req) -> u32 {
        u32::MAX
    }

    /// Returns the bound of `max_entries` for a request that has `waited` this long for its batch.
    #[doc(hidden)]
    fn max_entries_after(&self, request: &Req, _waited: Duration) -> u32 {
        self.max_entries(request)
    }

    /// Returns the most bytes of a batch that begins with this request; unbounded by default. The
    /// window's own bound applies too. Unlike that bound, this one may change while requests wait.
    fn max_bytes(&self, _request: &Req) -> usize {
        usize::MAX
    }

    /// Returns when the request's caller stops waiting, by tokio's clock. In a test that pauses the
    /// clock, count from `tokio::time::Instant::now().into_std()`. A request that has a deadline
    /// must be submitted within a tokio runtime.
    fn deadline(&self, _request: &Req) -> Option<Instant> {
        None
    }

    /// Returns the settings of a partition's window. They must never change, because queued entries
    /// are counted as fractions of a full window. To use other settings, build another service
    /// [`beside`](super::BatchLayer::beside) this one's queue.
    fn window(&self, _partition: &Self::Partition) -> WindowSettings {
        WindowSettings::default()
    }

    /// Returns the bounds of the queue. They apply to all partitions of this partition's kind
    /// together.
    fn queue(&self, _partition: &Self::Partition) -> QueueSettings {
        QueueSettings::default()
    }

    /// Returns how long a batch may take once it has been sent, or `None` for no limit. Callers
    /// that still wait after that time get [`BatchError::TimedOut`](super::BatchError::TimedOut).
    ///
    /// The call to the service below continues and keeps its permit, since the upstream may still
    /// be working on the batch. So give that service a timeout too, or a call that never ends holds
    /// its permit for ever.
    fn timeout(&self, _partition: &Self::Partition) -> Option<Duration> {
        None
    }

    /// Returns the bound on the number of partitions like this one, or `None` if there can only be
    /// a few.
    fn partition_limit(
        &self,
        _partition: &Self::Partition,
    ) -> Option<PartitionLimit<Self::Partition>> {
        None
    }

    /// Called when a request has to be sent in a batch of its own, because there are too many
    /// partitions.
    fn overflowed(&self, _partition: &Self::Partition, _entries: u32) {}

    /// Called when entries are shed because of overload.
    fn shed(&self, _partition: &Self::Partition, _entries: u32, _reason: ShedReason) {}

    /// Called when a window is sealed, even if nothing was left in it to send.
    fn sealed(&self, _partition: &Self::Partition, _sealing: &Sealing<'_>) {}

    /// Called when a batch is sent.
    #[doc(hidden)]
    fn departs(&self, _partition: &Self::Partition, _requests: &[Req], _reasons: &Reasons) {}

    /// Called when a batch has been answered.
    fn answered(&self, _partition: &Self::Partition, _answering: &Answering<'_>) {}
}

/// Describes the sealing of a window, for [`Coalesce::sealed`].
#[derive(Debug)]
pub struct Sealing<'a> {
    /// When the window was sealed.
    pub now: Instant,
    /// The number of entries in the batch.
    pub entries: u32,
    /// Their payload bytes.
    pub bytes: usize,
    /// Why the window was closed.
    pub closed_by: ClosedBy,
    /// The arrival time of each request in the batch.
    pub arrivals: &'a [Instant],
    /// Requests that were dropped because their caller had left.
    pub cancelled: usize,
    /// Requests that were dropped because their deadline had passed.
    pub expired: usize,
}

/// Describes the outcome of a batch, for [`Coalesce::answered`].
#[derive(Debug)]
pub struct Answering<'a> {
    /// When the last caller was given its answer.
    pub now: Instant,
    /// When the batch's window began to wait for the service below to become ready.
    pub asked: Instant,
    /// When the service below was called with the batch.
    pub sent: Instant,
    /// When the service below handed the batch to the upstream, if it reported that.
    pub handed_over: Option<Instant>,
    /// When the answer arrived, or the batch timed out.
    pub answered: Instant,
    /// The arrival time of each request in the batch.
    pub arrivals: &'a [Instant],
    /// The number of entries in the batch.
    pub entries: u32,
    /// Requests whose caller had left by the time the answer came.
    pub abandoned: usize,
    /// Requests whose caller had left before the batch was handed over.
    pub ghosts: usize,
    /// Entries that the upstream accepted. One request may hold several.
    pub committed: u32,
    /// Entries that the upstream answered with an error of their own.
    pub own_errors: u32,
}

/// How long a batch spent in each stage. The stages follow each other without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stages {
    /// From the first request's arrival until the window was due: waiting for more requests.
    pub queue: Duration,
    /// From when the window was due until it was sealed: waiting for a permit.
    pub permit: Duration,
    /// From sealing until the handover to the upstream: merging the requests.
    pub wire: Duration,
    /// From the handover until the answer arrived.
    pub upstream: Duration,
    /// From the answer's arrival until every caller had been given its part.
    pub reply: Duration,
}

impl Answering<'_> {
    /// Returns how long the batch spent in each stage. If the service below did not report the
    /// handover, all of that service's time is attributed to `upstream`.
    #[must_use]
    pub fn stages(&self) -> Stages {
        let oldest = self.arrivals.iter().min().copied().unwrap_or(self.asked);
        let handed_over = self.handed_over.unwrap_or(self.sent);
        // The batch may have timed out before it was handed over.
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

/// The type of one caller's part of the answer of the service `S`.
pub type PartOf<S, Req> =
    <<S as Service<Batch<Req>>>::Response as Split<<S as Service<Batch<Req>>>::Error>>::Part;
