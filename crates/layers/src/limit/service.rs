//! The limiter as `tower` middleware: [`LimitLayer`], and the [`Limit`] service that it builds. The
//! proxy puts this layer between the batching layer and the upstream.
//!
//! A [`Limit`] is ready once it holds a permit; services that have to wait for one form a queue.
//! The permit moves into the call's future, and is released when the reply arrives. A clone shares
//! the limiter but holds no permit. Replacing a ready service with its clone therefore releases the
//! permit, and gives the rule no sample.

use std::{
    collections::BTreeMap,
    future::Future,
    num::NonZeroU32,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use pin_project_lite::pin_project;
use tokio::time::Sleep;
use tower::{Layer, Service};

use super::{
    classes::PartitionId,
    diagnosis::Diagnosis,
    forwarded::Forwarded,
    limiter::{LimitSettings, Limiter},
    pace::{self, Pace},
    permit::{Permit, SharedLimiter},
    rule::{Outcome, Patience, Rule},
};
use crate::{clock::now, lock::lock};

/// Describes a request to the limiter. To limit requests whose type belongs to another crate, wrap
/// them in [`Single`].
pub trait Load {
    /// Returns the number of entries in the request.
    fn entries(&self) -> u32 {
        1
    }

    /// Returns the number of entries that are queued behind the request, as far as its sender
    /// knows.
    fn backlog(&self) -> u64 {
        0
    }

    /// Returns whether other requests were recently shed for lack of permits. If so, the limit is
    /// holding callers back, even if this request got its permit without waiting.
    fn refused(&self) -> bool {
        false
    }

    /// Returns how long the request's callers will wait, or `None` if they have no deadline.
    #[doc(hidden)]
    fn patience(&self) -> Option<Patience> {
        None
    }

    /// Returns the request's partition, if the limiter should track partitions separately.
    #[doc(hidden)]
    fn partition_id(&self) -> Option<PartitionId> {
        None
    }

    /// Returns the flag by which the inner service can report that this request hangs, if the
    /// request has one.
    #[doc(hidden)]
    fn hung(&self) -> Option<Hung> {
        None
    }

    /// Receives the latency below which a reply has skipped the upstream's work, as a cache hit
    /// does. Called when the request is sent.
    #[doc(hidden)]
    fn set_shortcut_below(&self, _latency: Duration) {}
}

/// A flag by which the inner service reports that a call hangs. [`Limited`] then releases the
/// call's permit, and the call continues without one.
#[derive(Clone, Debug, Default)]
pub struct Hung(Arc<AtomicBool>);

impl Hung {
    pub(crate) fn set(&self) {
        self.0.store(true, Relaxed);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

/// A request of any type, counted as one entry.
///
/// ```
/// # use std::convert::Infallible;
/// use ferry_layers::limit::{LimitLayer, LimitSettings, Single};
/// use tower::{ServiceBuilder, ServiceExt, service_fn};
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// # let client = service_fn(|path: String| async move { Ok::<_, Infallible>(path.len()) });
/// let limited = ServiceBuilder::new()
///     .map_request(Single)
///     .layer(LimitLayer::new(LimitSettings::default()))
///     .map_request(|Single(request)| request)
///     .service(client);
/// assert_eq!(limited.oneshot("/path".to_owned()).await, Ok(5));
/// # });
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Single<Req>(
    /// The request.
    pub Req,
);

impl<Req> Load for Single<Req> {}

/// Classifies the result of a call for the limiter.
pub trait Classify<R, E>: Clone {
    /// Returns the outcome that `result` represents.
    fn classify(&self, result: &Result<R, E>) -> Outcome;
}

/// Counts every error as a failure that is not congestion, and anything else as a success.
#[derive(Clone, Copy, Debug, Default)]
pub struct OkOrFailed;

impl<R, E> Classify<R, E> for OkOrFailed {
    fn classify(&self, result: &Result<R, E>) -> Outcome {
        match result {
            Ok(_) => Outcome::Success,
            Err(_) => Outcome::Failed,
        }
    }
}

/// Puts a limiter in front of a service. All services that this layer and its clones build share
/// that limiter, until [`LimitLayer::renew`] replaces it.
///
/// Waiting for a permit requires a tokio runtime with timers (`enable_time`).
///
/// Put a timeout below this layer, where `classify` can report its error as [`Outcome::TimedOut`].
/// A timeout above this layer drops the call's future. That releases the permit although the
/// upstream may still be working on the call, and the limiter never learns how slow the call was.
#[derive(Clone, Debug)]
pub struct LimitLayer<C = OkOrFailed> {
    current: CurrentLimiter,
    classify: C,
}

/// The limiter of the current upstream. [`LimitLayer::renew`] replaces the inner `Arc`.
type CurrentLimiter = Arc<Mutex<Arc<SharedLimiter>>>;

impl LimitLayer {
    /// Creates a layer that classifies results with [`OkOrFailed`].
    #[must_use]
    pub fn new(settings: LimitSettings) -> Self {
        Self::classified(settings, OkOrFailed)
    }
}

impl<C> LimitLayer<C> {
    /// Creates a layer that classifies results with `classify`.
    #[must_use]
    pub fn classified(settings: LimitSettings, classify: C) -> Self {
        Self::counting(Limiter::new(settings), classify)
    }

    fn counting(limiter: Limiter, classify: C) -> Self {
        Self {
            current: Arc::new(Mutex::new(SharedLimiter::new(limiter))),
            classify,
        }
    }

    /// Applies new settings to the current limiter and all services that share it. Batches that are
    /// already in flight still count against the limit.
    pub fn retune(&self, settings: LimitSettings) {
        lock(&self.current).retune(settings);
    }

    /// Declares how many processes call the upstream, including this one. `None`, the default,
    /// means that the number is unknown.
    ///
    /// With 1, the default rule knows that high latency is not caused by other processes' requests,
    /// so it can adapt to an upstream that becomes slower. All expensive calls must then go through
    /// this layer. A higher number has the same effect as `None`. Call this again after
    /// [`renew`](Self::renew).
    ///
    /// ```
    /// # use std::num::NonZeroU32;
    /// use ferry_layers::limit::{LimitLayer, LimitSettings};
    ///
    /// let limit = LimitLayer::new(LimitSettings::default());
    /// limit.set_proxies(NonZeroU32::new(1));
    /// ```
    pub fn set_proxies(&self, proxies: Option<NonZeroU32>) {
        lock(&self.current).with_mut(|limiter| limiter.expect_proxies(proxies));
    }

    /// Replaces the limiter with a new one that has nothing in flight and no estimates. Call this
    /// when the upstream changes. Services that were built earlier keep the old limiter.
    pub fn renew(&self) {
        let mut current = lock(&self.current);
        *current = SharedLimiter::new(current.with(Limiter::for_new_upstream));
    }

    /// Returns a view of the limiter's state, for metrics.
    #[must_use]
    pub fn view(&self) -> LimitView {
        LimitView(Arc::clone(&self.current))
    }
}

/// What the proxy and the simulator do with a [`LimitLayer`], beyond its public methods.
pub trait LimitLayerExt<C> {
    /// Creates a layer whose limit is set by `rule`. Only `min` and `max` are used from `settings`.
    #[must_use]
    fn with_rule(settings: LimitSettings, rule: Box<dyn Rule>, classify: C) -> Self;

    /// Sets whether the upstream is known to commit all waiting requests together.
    fn expect_group_commit(&self, is_declared: bool);

    /// Registers a request that is being sent without a permit. It counts as open at the upstream
    /// until the returned guard is dropped.
    #[must_use]
    fn forwarded(&self) -> Forwarded;

    /// Takes a permit for a call that cannot share a batch, and records the call as sent. Returns
    /// `None` if the call would have to wait.
    fn try_unmerged(&self, call: &impl Load) -> Option<Permit>;
}

impl<C> LimitLayerExt<C> for LimitLayer<C> {
    fn with_rule(settings: LimitSettings, rule: Box<dyn Rule>, classify: C) -> Self {
        Self::counting(Limiter::with_rule(settings, rule), classify)
    }

    fn expect_group_commit(&self, is_declared: bool) {
        lock(&self.current).with_mut(|limiter| limiter.expect_group_commit(is_declared));
    }

    fn forwarded(&self) -> Forwarded {
        Forwarded::new(Arc::clone(&lock(&self.current)))
    }

    fn try_unmerged(&self, call: &impl Load) -> Option<Permit> {
        let mut permit =
            lock(&self.current).try_unmerged(call.partition_id().unwrap_or_default())?;
        permit.sent(now(), call);
        Some(permit)
    }
}

impl<S, C: Clone> Layer<S> for LimitLayer<C> {
    type Service = Limit<S, C>;

    fn layer(&self, below: S) -> Self::Service {
        Limit {
            below,
            classify: self.classify.clone(),
            waiter: PermitWaiter::new(Arc::clone(&lock(&self.current))),
        }
    }
}

/// A read-only view of a limiter.
#[derive(Clone, Debug)]
pub struct LimitView(CurrentLimiter);

impl LimitView {
    /// Returns the current limit, in batches.
    #[must_use]
    pub fn limit(&self) -> u32 {
        lock(&self.0).with(Limiter::limit)
    }

    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> LimitSettings {
        lock(&self.0).with(Limiter::settings)
    }

    /// Returns the number of batches that hold a permit.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        lock(&self.0).with(Limiter::in_flight)
    }

    /// Returns the estimated bandwidth-delay product in batches, or 0 if it is unknown.
    #[must_use]
    pub fn bdp(&self) -> f64 {
        lock(&self.0).with(|limiter| limiter.rule().bdp())
    }

    /// Returns the ratio of the latency to the unloaded latency, or 0 if it is unknown.
    #[must_use]
    pub fn slowdown(&self) -> f64 {
        lock(&self.0).with(|limiter| limiter.rule().slowdown())
    }
}

/// What the proxy reads from a [`LimitView`] to explain the limit.
pub trait LimitViewExt {
    /// Describes the limit that applies to the method numbered `kind`, using `class` if that class
    /// belongs to the method. Set `is_unmerged` if the method's calls never share a batch.
    #[must_use]
    fn diagnose(&self, kind: u64, class: usize, is_unmerged: bool) -> Diagnosis;

    /// Returns whether setting `upstream.limit.proxies: 1` would have an effect: it is not set yet,
    /// and the rule paces batches.
    #[must_use]
    fn may_declare_alone(&self) -> bool;

    /// Returns the pace of each method that is in use, keyed by the method's number. The map is
    /// empty unless the rule paces batches.
    #[must_use]
    fn paces(&self) -> BTreeMap<u64, Pace>;
}

impl LimitViewExt for LimitView {
    fn diagnose(&self, kind: u64, class: usize, is_unmerged: bool) -> Diagnosis {
        lock(&self.0).with(|limiter| Diagnosis::of(limiter, now(), kind, class, is_unmerged))
    }

    fn may_declare_alone(&self) -> bool {
        lock(&self.0).with(|limiter| !limiter.is_alone && limiter.rule().as_pacing().is_some())
    }

    fn paces(&self) -> BTreeMap<u64, Pace> {
        lock(&self.0).with(|limiter| pace::by_method(limiter, now()))
    }
}

/// A service behind a limiter.
#[derive(Debug)]
pub struct Limit<S, C = OkOrFailed> {
    below: S,
    classify: C,
    waiter: PermitWaiter,
}

impl<S: Clone, C: Clone> Clone for Limit<S, C> {
    fn clone(&self) -> Self {
        Self {
            below: self.below.clone(),
            classify: self.classify.clone(),
            waiter: PermitWaiter::new(Arc::clone(&self.waiter.shared)),
        }
    }
}

/// A service's place in the queue for permits, or the permit that the service was granted and has
/// not used yet.
#[derive(Debug)]
struct PermitWaiter {
    shared: Arc<SharedLimiter>,
    ticket: u64,
    waits: bool,
    /// The timer for the next request for a permit. It is reused from one wait to the next.
    again: Option<Pin<Box<Sleep>>>,
    granted: Option<Permit>,
}

impl PermitWaiter {
    fn new(shared: Arc<SharedLimiter>) -> Self {
        Self {
            ticket: shared.ticket(),
            shared,
            waits: false,
            again: None,
            granted: None,
        }
    }

    fn poll_granted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.granted.is_none() {
            let asked = self.shared.poll_permit(self.ticket, self.waits, now, cx);
            self.waits = asked.is_err();
            match asked {
                Ok(permit) => self.granted = Some(permit),
                Err(again) => ready!(self.poll_again(again.into(), cx)),
            }
        }
        Poll::Ready(())
    }

    fn poll_again(&mut self, at: tokio::time::Instant, cx: &mut Context<'_>) -> Poll<()> {
        let again = &mut self.again;
        let again = again.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
        if again.deadline() != at {
            again.as_mut().reset(at);
        }
        again.as_mut().poll(cx)
    }
}

impl Drop for PermitWaiter {
    fn drop(&mut self) {
        if self.waits {
            self.shared.leave(self.ticket);
        }
    }
}

impl<S, C, Req> Service<Req> for Limit<S, C>
where
    S: Service<Req>,
    C: Classify<S::Response, S::Error>,
    Req: Load,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Limited<S::Future, C>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // Poll the inner service first, so that no permit is taken while that service is not ready.
        ready!(self.below.poll_ready(cx))?;
        self.waiter.poll_granted(cx).map(Ok)
    }

    fn call(&mut self, request: Req) -> Self::Future {
        let permit = self.waiter.granted.take();
        let mut permit = permit.expect("tower: a service is called after it was ready");
        permit.sent(now(), &request);
        request.set_shortcut_below(permit.shortcut_below());
        Limited {
            hung: request.hung(),
            answer: self.below.call(request),
            permit: Some(permit),
            classify: self.classify.clone(),
        }
    }
}

pin_project! {
    /// The response future of [`Limit`]. It holds the call's permit until the call completes.
    pub struct Limited<F, C> {
        #[pin]
        answer: F,
        permit: Option<Permit>,
        hung: Option<Hung>,
        classify: C,
    }
}

impl<F, R, E, C> Future for Limited<F, C>
where
    F: Future<Output = Result<R, E>>,
    C: Classify<R, E>,
{
    type Output = Result<R, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let limited = self.project();
        let polled = limited.answer.poll(cx);
        if limited.hung.as_ref().is_some_and(Hung::take)
            && let Some(permit) = limited.permit.take()
        {
            permit.hung(now());
        }
        let result = ready!(polled);
        if let Some(permit) = limited.permit.take() {
            permit.answered(now(), limited.classify.classify(&result));
        }
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests;
