//! The [`Batch`] that the service below receives, and what that service reports about it.

use std::{
    any::Any,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::SetOnce;
use tower::Service;

use super::{Callers, ClosedBy, Split, TraceContext, reply::Reply, window::largest::Verdicts};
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
#[non_exhaustive]
pub struct Batch<Req> {
    /// The requests; never empty. The oldest comes first, unless a policy sorts them or holds a
    /// request back.
    pub requests: Arc<Vec<Req>>,
    /// The number of entries. One request may hold several.
    pub entries: u32,
    /// Payload bytes.
    pub bytes: usize,
    /// Why its window was closed.
    #[doc(hidden)]
    pub closed_by: ClosedBy,
    /// The latest deadline of its callers, or the end of the batch's timeout if that is earlier.
    /// `None` if there is no timeout and some caller has no deadline.
    pub deadline: Option<Instant>,
    /// The entries that were still queued under the same limit when this batch was sealed.
    #[doc(hidden)]
    pub backlog: u64,
    /// Whether calls were shed because of the backlog within about the last round trip.
    #[doc(hidden)]
    pub refused: bool,
    /// The arrival and the deadline of its middle call; `None` if that call has no deadline.
    #[doc(hidden)]
    pub patience: Option<Patience>,
    /// Lets the service below report when it handed the batch to the upstream.
    #[doc(hidden)]
    pub handed_over: HandedOver,
    /// The batch's span, if one is being recorded.
    #[doc(hidden)]
    pub trace: Option<TraceContext>,
    /// Shows which of the batch's callers are still waiting.
    #[doc(hidden)]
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
    #[must_use]
    pub fn alike(&self) -> Self {
        Self::of(self.0.id.unwrap_or_default(), false)
    }

    /// Returns a fresh record for a batch that comes from no window. Such batches have a limit of
    /// their own, since their latency says nothing about that of other batches.
    #[must_use]
    pub fn apart() -> Self {
        Self::of(PartitionId::APART, false)
    }

    /// Returns whether the batch is a scout that has not been sent yet. A scout tests whether the
    /// upstream works in parallel, so it must be free to go to another replica than the previous
    /// batch.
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
    pub fn on_hung(&self) {
        self.0.hung.set();
    }

    /// Returns the latency below which the limiter assumes that a reply skipped the upstream's
    /// work, as a cache hit does.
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

/// What the proxy's services report about a batch, and how they resend it.
pub trait BatchExt: Sized {
    /// Reports that the upstream accepted the batch or, if `is_taken` is false, rejected it with an
    /// error that the batch's size may explain.
    fn report_taken(&self, is_taken: bool);

    /// Reports that the upstream rejected the batch as too large: in bytes if `in_bytes` is true,
    /// and otherwise in entries.
    fn report_too_large(&self, in_bytes: bool);

    /// Reports that the batch exceeds a configured limit on the bytes of a request.
    fn report_body_limit(&self);

    /// Reports that the batch's failure was a timeout, which may be unrelated to its size.
    fn report_cut_off(&self);

    /// Reports that the batch is being resent in halves, after a rejection that `took` this long.
    fn report_bisected(&self, took: Duration);

    /// Waits until `below` is ready, asking for a permit under the limit of this batch's partition.
    /// Use this to resend the batch or a part of it.
    fn until_ready<S: Service<Self>>(
        &self,
        below: &mut S,
    ) -> impl Future<Output = Result<(), S::Error>>;
}

impl<Req> BatchExt for Batch<Req> {
    fn report_taken(&self, is_taken: bool) {
        let size = [self.entries.into(), self.bytes as u64];
        lock(&self.handed_over.0.verdicts).add(size, self.requests.len(), is_taken);
    }

    fn report_too_large(&self, in_bytes: bool) {
        self.report_taken(false);
        lock(&self.handed_over.0.verdicts).blamed = Some(in_bytes.into());
    }

    fn report_body_limit(&self) {
        self.report_too_large(true);
        lock(&self.handed_over.0.verdicts).is_certain = true;
    }

    fn report_cut_off(&self) {
        lock(&self.handed_over.0.verdicts).may_be_stray = true;
    }

    fn report_bisected(&self, took: Duration) {
        let mut verdicts = lock(&self.handed_over.0.verdicts);
        verdicts.bisected_after.get_or_insert(took);
    }

    async fn until_ready<S: Service<Self>>(&self, below: &mut S) -> Result<(), S::Error> {
        let ask = Ask::One(self.partition_id().unwrap_or_default());
        std::future::poll_fn(|cx| asking(ask.clone(), || below.poll_ready(cx)).0).await
    }
}

/// The type of one caller's part of the answer of the service `S`.
pub type PartOf<S, Req> =
    <<S as Service<Batch<Req>>>::Response as Split<<S as Service<Batch<Req>>>::Error>>::Part;
