//! The tower side of the limiter: readiness means that a batch may leave now.
//!
//! [`Limit`] is ready when a permit is free and nobody has waited for one longer. The permit
//! travels with the call and goes back with its answer. A clone shares the limiter but holds
//! no permit, so replacing a ready service with its clone gives the permit back, unsampled.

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
    time::Instant,
};

use pin_project_lite::pin_project;
use tokio::time::Sleep;
use tower::{Layer, Service};

use super::{
    diagnosis::Diagnosis,
    forwarded::Forwarded,
    limiter::{LimitSettings, Limiter},
    pace::{self, Pace},
    permit::{Permit, SharedLimiter},
    rule::{Outcome, Patience, Rule},
    tiers::PartitionId,
};
use crate::{clock::now, lock::lock};

/// What a request weighs for the limiter. To limit requests of another crate's type, wrap
/// them in [`Single`].
pub trait Load {
    /// How many entries it holds.
    fn entries(&self) -> u32 {
        1
    }

    /// How many entries wait behind it, as far as its sender knows.
    fn backlog(&self) -> u64 {
        0
    }

    /// Whether others were lately turned away for lack of permits: then the limit holds them
    /// back even if this one had not to wait for its own.
    fn refused(&self) -> bool {
        false
    }

    /// For how long its callers wait; `None` if they have no deadline.
    fn patience(&self) -> Option<Patience> {
        None
    }

    /// Its kind, if kinds are to be judged apart.
    #[doc(hidden)]
    fn partition_id(&self) -> Option<PartitionId> {
        None
    }

    /// How the service below says that it hangs, if it can.
    #[doc(hidden)]
    fn hung(&self) -> Option<Hung> {
        None
    }

    /// It leaves now. A reply that is quicker than `_latency` has skipped the upstream's work.
    #[doc(hidden)]
    fn set_shortcut_below(&self, _latency: Duration) {}
}

/// Set by a call that goes on, but gives up its permit.
#[doc(hidden)]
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

/// How the limiter judges an answer.
pub trait Classify<R, E>: Clone {
    /// The outcome of one call.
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

/// Puts a limiter in front of a service. Every service that this layer builds, and every
/// clone of it, shares that one limiter until [`LimitLayer::renew`] begins another.
///
/// To wait for a permit needs a tokio runtime with timers (`enable_time`).
///
/// A timeout belongs below this layer, where `classify` can judge its error as
/// [`Outcome::TimedOut`]. Above it, a timeout drops the call: that frees the permit although the
/// upstream may still be at work on the call, and the limit never learns how slow that one was.
#[derive(Clone, Debug)]
pub struct LimitLayer<C = OkOrFailed> {
    current: CurrentLimiter,
    classify: C,
}

/// The limiter of the present upstream.
type CurrentLimiter = Arc<Mutex<Arc<SharedLimiter>>>;

impl LimitLayer {
    /// A limiter that judges answers by [`OkOrFailed`].
    #[must_use]
    pub fn new(settings: LimitSettings) -> Self {
        Self::classified(settings, OkOrFailed)
    }
}

impl<C> LimitLayer<C> {
    /// A limiter that judges answers by `classify`.
    #[must_use]
    pub fn classified(settings: LimitSettings, classify: C) -> Self {
        Self::counting(Limiter::new(settings), classify)
    }

    /// A limiter with a rule of your own. It uses only the bounds in `settings`, and in those
    /// that [`retune`](Self::retune) sets later.
    ///
    /// ```
    /// use ferry_layers::limit::{LimitLayer, LimitSettings, OkOrFailed, Outcome, Rule, Sample};
    ///
    /// /// A tenth more after a success, half after anything else.
    /// #[derive(Debug)]
    /// struct Halved(f64);
    ///
    /// impl Rule for Halved {
    ///     fn learn(&mut self, sample: &Sample) {
    ///         let factor = if sample.outcome == Outcome::Success { 1.1 } else { 0.5 };
    ///         self.0 = (self.0 * factor).max(1.0);
    ///     }
    ///
    ///     fn limit(&self) -> f64 {
    ///         self.0
    ///     }
    /// }
    ///
    /// let rule = Box::new(Halved(4.0));
    /// let layer = LimitLayer::with_rule(LimitSettings::default(), rule, OkOrFailed);
    /// assert_eq!(layer.view().limit(), 4);
    /// ```
    #[must_use]
    pub fn with_rule(settings: LimitSettings, rule: Box<dyn Rule>, classify: C) -> Self {
        Self::counting(Limiter::with_rule(settings, rule), classify)
    }

    fn counting(limiter: Limiter, classify: C) -> Self {
        Self {
            current: Arc::new(Mutex::new(SharedLimiter::new(limiter))),
            classify,
        }
    }

    /// Has all processes that share the upstream look for its unloaded latency together.
    ///
    /// `origin` is a moment in the past on which they all agree, for example a whole multiple
    /// of 64 s of the time of day. The moments at which they look are counted from it. Rules
    /// that do not look together with others ignore it, as all of ferry's own do.
    ///
    /// [`Instant`] does not notice when the time of day is set, nor how long a machine was
    /// suspended. After either, align a clone of this layer again: a process that looks at other
    /// moments than the others takes their queue for the length of the path, and sends ever more.
    #[must_use]
    pub fn aligned(self, origin: Instant) -> Self {
        lock(&self.current).align(origin);
        self
    }

    /// Uses other settings from now on, for all services of this layer. What is in flight
    /// still counts.
    pub fn retune(&self, settings: LimitSettings) {
        lock(&self.current).retune(settings);
    }

    /// Sets whether the upstream is known to commit all waiting requests together.
    #[doc(hidden)]
    pub fn expect_group_commit(&self, is_declared: bool) {
        lock(&self.current).with_mut(|limiter| limiter.expect_group_commit(is_declared));
    }

    /// Declares how many processes call the upstream, this one included. `None`, the default, says that this is unknown.
    ///
    /// With 1, the default rule knows that a long latency is not the queue of others, and follows an upstream
    /// that becomes slower. All heavy calls must then pass this layer. A higher number has the effect of `None`.
    /// Call this again after [`renew`](Self::renew).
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

    /// Counts a request that leaves now without a permit.
    #[doc(hidden)]
    #[must_use]
    pub fn forwarded(&self) -> Forwarded {
        Forwarded::new(Arc::clone(&lock(&self.current)))
    }

    /// Begins anew, because the services that this layer builds from now on have another upstream:
    /// nothing is in flight there, and nothing is known of it. Services that it has built keep
    /// their limiter. The rule is the one that the settings name.
    pub fn renew(&self) {
        let mut current = lock(&self.current);
        *current = SharedLimiter::new(current.with(Limiter::anew));
    }

    /// Admits a call that cannot share a batch and leaves now, unless it would have to wait.
    #[doc(hidden)]
    pub fn try_unmerged(&self, call: &impl Load) -> Option<Permit> {
        let mut permit =
            lock(&self.current).try_unmerged(call.partition_id().unwrap_or_default())?;
        permit.sent(now(), call);
        Some(permit)
    }

    /// A view of the limiter's state, for metrics.
    #[must_use]
    pub fn view(&self) -> LimitView {
        LimitView(Arc::clone(&self.current))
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
    /// The limit, in batches.
    #[must_use]
    pub fn limit(&self) -> u32 {
        lock(&self.0).with(Limiter::limit)
    }

    /// The settings in force.
    #[must_use]
    pub fn settings(&self) -> LimitSettings {
        lock(&self.0).with(Limiter::settings)
    }

    /// Batches that hold a permit.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        lock(&self.0).with(Limiter::in_flight)
    }

    /// The estimated bandwidth-delay product in batches, 0 if unknown.
    #[must_use]
    pub fn bdp(&self) -> f64 {
        lock(&self.0).with(|limiter| limiter.rule().bdp())
    }

    /// The latency divided by the unloaded latency, 0 if unknown.
    #[must_use]
    pub fn slowdown(&self) -> f64 {
        lock(&self.0).with(|limiter| limiter.rule().slowdown())
    }

    /// The limit of the `kind` of call with this number, in this `class` if that is one of its own.
    /// `is_unmerged` says that its calls never share a batch.
    #[doc(hidden)]
    #[must_use]
    pub fn diagnose(&self, kind: u64, class: usize, is_unmerged: bool) -> Diagnosis {
        lock(&self.0).with(|limiter| Diagnosis::of(limiter, now(), kind, class, is_unmerged))
    }

    /// Whether `upstream.limit.proxies: 1` is not set, and would have an effect.
    #[doc(hidden)]
    #[must_use]
    pub fn may_declare_alone(&self) -> bool {
        lock(&self.0).with(|limiter| !limiter.is_alone && limiter.rule().as_pacing().is_some())
    }

    /// The pace of each kind of call that is in use, by its number. Empty unless the rule paces batches.
    #[doc(hidden)]
    #[must_use]
    pub fn paces(&self) -> BTreeMap<u64, Pace> {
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

/// One service's place in the line for permits, or the permit that it was granted and has not
/// used yet.
#[derive(Debug)]
struct PermitWaiter {
    shared: Arc<SharedLimiter>,
    ticket: u64,
    waits: bool,
    /// Fires when it is time to ask again. It is kept, since it will be needed again.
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
        // The service below first, so that no permit is held while it gets ready.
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
    /// A call that holds its permit until it is answered.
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
