//! Carries out what `recover.rs` decides about a failed batch, until each caller has an answer.
//!
//! This layer stands between the windows and the limit. So every resend and every audit needs a
//! permit and queues for it, and a batch that waits between two attempts holds none. Which
//! calls are sent again is decided when that permit is granted, as at a sealing: calls
//! whose callers have left meanwhile are left out. `retry_budget.rs` bounds how much is sent
//! again, and when.

mod apart;
mod attempt;
mod blame;
mod election;
mod entry_time;
mod isolate;
mod verdict;

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError},
    clock::now,
    lock::lock,
};
use ferry_policy::{Method, OnError};
use futures_util::future::{BoxFuture, Either};
use prometheus::IntCounterVec;
use tokio::{sync::Semaphore, time::Instant};
use tonic::{Code, Status};
use tower::{Layer, Service};

use self::{
    attempt::{Attempt, Share, code_of, in_time},
    blame::Blame,
    election::Backoff,
    entry_time::EntryTime,
    isolate::Allowance,
};
use super::{
    audit,
    record_calls::answer_early,
    recover::{Attempts, Effect, LoneRead, MethodErrors, Recovery, recover},
    retry_budget::RetryBudget,
    timeout::BatchTimeout,
    write_session::WriteSession,
};
use crate::{
    call::{
        Asked, BatchMethod, BatchReply, Batches, Call, Cause, Failure, batch_span, codes::Topic,
    },
    telemetry::{MethodRequests, Requests},
};

/// Adds [`RetryService`] to a service: it sends failed batches again where the policy allows that.
#[derive(Clone, Debug)]
pub struct RetryLayer(Arc<Rules>);

#[derive(Debug)]
struct Rules {
    methods: Vec<Resends>,
    /// No attempt begins later than this after the first.
    timeout: BatchTimeout,
}

/// What decides and bounds the resends of one method. An upstream may serve one method and fail another.
#[derive(Debug)]
struct Resends {
    errors: MethodErrors,
    budget: RetryBudget,
    allowance: Allowance,
    entry_time: Mutex<EntryTime>,
    has_write_ids: bool,
    requests: Arc<MethodRequests>,
}

impl RetryLayer {
    /// A layer with the rules of a policy's methods, in the policy's order.
    ///
    /// A batch ends after `timeout`, however often it is sent. `counted` counts resends by
    /// reason.
    #[must_use]
    pub fn new(on_error: Vec<OnError>, timeout: Duration, counted: IntCounterVec) -> Self {
        let errors = on_error.into_iter().map(|on_error| MethodErrors {
            on_error,
            plan: None,
        });
        Self::of(errors.collect(), |_| false, timeout.into(), counted)
    }

    /// A layer that does only what the plans of these `methods` call for.
    pub(super) fn without_policy(methods: &[BatchMethod], timeout: BatchTimeout) -> Self {
        let errors = methods.iter().map(|method| MethodErrors {
            on_error: OnError::default(),
            plan: Some(Arc::clone(&method.plan)),
        });
        let uncounted = IntCounterVec::new(prometheus::Opts::new("retries", "-"), &["reason"]);
        let uncounted = uncounted.expect("its name is valid");
        Self::of(errors.collect(), |_| false, timeout, uncounted)
    }

    /// A layer for these `methods`, whose plans may ask for bisection too.
    pub fn of_methods(methods: &[&Method], timeout: BatchTimeout, counted: IntCounterVec) -> Self {
        let errors = methods.iter().map(|method| MethodErrors {
            on_error: method.on_error.clone(),
            plan: Some(Arc::clone(&method.plan)),
        });
        Self::of(
            errors.collect(),
            |index| methods[index].has_write_ids(),
            timeout,
            counted,
        )
    }

    /// Reports each request to `requests`. `methods` are those that the layer was made of.
    ///
    /// # Panics
    /// If the layer has been cloned.
    #[doc(hidden)]
    #[must_use]
    pub fn reporting_to(mut self, requests: &Requests, methods: &[&Method]) -> Self {
        let rules = Arc::get_mut(&mut self.0).expect("the layer is new");
        for (resends, method) in rules.methods.iter_mut().zip(methods) {
            resends.requests = requests.of(&method.path);
        }
        self
    }

    fn of(
        errors: Vec<MethodErrors>,
        has_write_ids: impl Fn(usize) -> bool,
        timeout: BatchTimeout,
        counted: IntCounterVec,
    ) -> Self {
        let methods = errors.iter().filter(|rules| rules.has_resends()).count();
        let of_method = |(index, errors)| Resends {
            errors,
            budget: RetryBudget::new(methods, counted.clone()),
            allowance: Allowance::default(),
            entry_time: Mutex::default(),
            has_write_ids: has_write_ids(index),
            requests: Arc::default(),
        };
        Self(Arc::new(Rules {
            methods: errors.into_iter().enumerate().map(of_method).collect(),
            timeout,
        }))
    }
}

impl<S> Layer<S> for RetryLayer {
    type Service = RetryService<S>;

    fn layer(&self, below: S) -> RetryService<S> {
        RetryService {
            below,
            rules: Arc::clone(&self.0),
            places: self
                .0
                .methods
                .iter()
                .map(|_| Arc::new(Semaphore::new(1)))
                .collect(),
        }
    }
}

/// The service of [`RetryLayer`].
#[derive(Clone, Debug)]
pub struct RetryService<S> {
    below: S,
    rules: Arc<Rules>,
    /// The one place that a method's resends have in the line for permits. If each had its own, a caller
    /// whose batches are all rejected would take most permits from everybody else.
    places: Arc<[Arc<Semaphore>]>,
}

impl<S> Service<Batch<Call>> for RetryService<S>
where
    S: Service<Batch<Call>, Response = BatchReply, Error = Status>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    type Response = BatchReply;
    type Error = Status;
    type Future = Either<S::Future, BoxFuture<'static, Result<BatchReply, Status>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.below.poll_ready(cx)
    }

    fn call(&mut self, mut batch: Batch<Call>) -> Self::Future {
        let now = Instant::now();
        let end = now + self.rules.timeout.of(&batch, now);
        let end = batch
            .deadline
            .map_or(end, |callers| end.min(callers.into()));
        if !self.rules.timeout.is_endless(&batch) {
            batch.deadline = Some(end.into());
        }
        let all = 0..batch.requests.len();
        let is_identified = self.rules.methods[batch.requests[0].method].has_write_ids;
        let session = is_identified.then(|| WriteSession::begin(all.len()));
        let session = session.flatten();
        if let Some(session) = &session {
            session.mark(&mut batch, &all);
        }
        let first = self.below.call(batch.clone());
        let recovering = Recovering {
            // A clone holds no permit.
            below: self.below.clone(),
            rules: Arc::clone(&self.rules),
            place: Arc::clone(&self.places[batch.requests[0].method]),
            batch,
            session,
            sent: now.into_std(),
            upstream_calls: AtomicU64::new(1),
            was_in_doubt: AtomicBool::default(),
            was_cut_off: AtomicBool::default(),
            blame: Mutex::default(),
        };
        let share = Share {
            places: all,
            end,
            unknown: None,
            unbatched: None,
            lone_read: LoneRead::Untried,
            bisected_on: None,
        };
        Either::Right(Box::pin(recovering.run(share, first)))
    }
}

/// A service that takes batches.
trait Below:
    Service<Batch<Call>, Response = BatchReply, Error = Status, Future: Send + 'static>
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> Below for S where
    S: Service<Batch<Call>, Response = BatchReply, Error = Status, Future: Send + 'static>
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// One caller's answer.
type Part = Result<Bytes, BatchError<Status>>;
type Parts = Vec<Part>;

/// A batch that may have to be sent again, and the means to do so.
struct Recovering<S> {
    below: S,
    rules: Arc<Rules>,
    place: Arc<Semaphore>,
    batch: Batch<Call>,
    session: Option<WriteSession>,
    /// When it was first sent.
    sent: std::time::Instant,
    /// What it has cost: itself, and the halves and single calls that have been sent for it.
    upstream_calls: AtomicU64,
    was_in_doubt: AtomicBool,
    /// It outlasted a gateway, and its parts were resent.
    was_cut_off: AtomicBool,
    blame: Mutex<Blame>,
}

impl<S: Below> Recovering<S> {
    fn errors(&self) -> &MethodErrors {
        &self.rules.methods[self.batch.requests[0].method].errors
    }

    /// What bounds the resends of the batch's method.
    fn budget(&self) -> &RetryBudget {
        &self.rules.methods[self.batch.requests[0].method].budget
    }

    fn entry_time(&self) -> MutexGuard<'_, EntryTime> {
        lock(&self.rules.methods[self.batch.requests[0].method].entry_time)
    }

    fn requests(&self) -> &Arc<MethodRequests> {
        &self.rules.methods[self.batch.requests[0].method].requests
    }

    /// The answer to `all` calls of the batch, whose `first` attempt is under way.
    async fn run(self, all: Share, first: S::Future) -> Result<BatchReply, Status> {
        let (batch, calls) = (&self.batch, all.places.len());
        if self.errors().has_resends() {
            self.budget().sent();
            self.rules.methods[batch.requests[0].method]
                .allowance
                .earn(batch.entries.into());
        }
        let retry = self.errors().on_error.retry.as_ref();
        let request = self.requests().on_sent(None);
        let answer = in_time(first, &batch.handed_over, retry).await;
        request.end(code_of(&answer));
        if let Ok(reply) = &answer {
            self.entry_time()
                .on_answer(batch.entries, now() - self.sent);
            audit::sample(batch, reply, || Batches::new(self.below.clone()));
        }
        let reply = match answer {
            Ok(reply @ BatchReply::Same(_)) => reply,
            answer => self.settle(all, Attempt { answer, calls }).await?,
        };
        self.book_cost(&reply, calls);
        Ok(reply)
    }

    /// What follows this `failure` of `share`, whose attempt number `made` had so many `calls`.
    fn recovery(&self, failure: Failure<'_>, share: &Share, calls: usize, made: u32) -> Recovery {
        let attempts = Attempts {
            calls,
            made,
            may_be_applied: share.unknown.is_some(),
            is_unbatched: share.unbatched.is_some(),
            lone_read: share.lone_read,
            remains: share.remains(),
            jitter: fastrand::f64(),
        };
        let recovery = recover(self.errors(), failure, &attempts);
        let _entered = batch_span(&self.batch.requests[share.places.clone()]).entered();
        tracing::debug!(
            code = ?failure.status.code(),
            cause = failure.cause.map(tracing::field::display),
            calls,
            ?recovery,
            "a batch failed"
        );
        recovery
    }

    /// The final answer to the calls of `share`, after the `last` attempt.
    fn settle(
        &self,
        mut share: Share,
        mut last: Attempt,
    ) -> BoxFuture<'_, Result<BatchReply, Status>> {
        Box::pin(async move {
            let (mut made, mut backoff) = (1, Backoff::default());
            loop {
                let status = match last.answer {
                    Ok(reply) => return Ok(self.complete(&share, last.calls, reply).await),
                    Err(ref status) => status.clone(),
                };
                let failure = Failure::of(&status);
                let parts = match self.recovery(failure, &share, last.calls, made) {
                    Recovery::Answer => return self.answer(share, last.calls, status),
                    Recovery::Conflict => return Err(self.book_conflict(&share, status)),
                    Recovery::Retry(pause) => {
                        let counts = backoff.wait(pause, &status).await;
                        let Some(next) = self.send_when_allowed("retry", &share).await else {
                            made = u32::MAX;
                            continue;
                        };
                        if self.errors().effect(failure) == Effect::Unknown {
                            share.unknown.get_or_insert(status);
                        }
                        last = next;
                        made += u32::from(counts);
                        continue;
                    }
                    Recovery::Convert => {
                        let own = match failure.cause {
                            Some(Cause::NoOwnMethod(own)) => own,
                            _ => &status,
                        };
                        last = self.convert(&share).await.ok_or_else(|| own.clone())?;
                        continue;
                    }
                    Recovery::Bisect => self.bisect(share, &status).await,
                    Recovery::TryOne => {
                        let Some(parts) = self.bisect_if_served(&share, &status).await else {
                            share.lone_read = LoneRead::Failed;
                            continue;
                        };
                        parts
                    }
                    Recovery::Isolate => self.isolate(share, status).await,
                    Recovery::Singly(why) => {
                        self.book_unbatching(&status);
                        let calls: Vec<_> = share.places.clone().map(|at| (at, why)).collect();
                        self.singly(&share, &calls).await
                    }
                };
                return Ok(BatchReply::Each(parts));
            }
        })
    }

    /// Sends the one call of `share` to the batch method, after UNIMPLEMENTED from its own. `None` if
    /// that status stands.
    async fn convert(&self, share: &Share) -> Option<Attempt> {
        let knowledge = self.batch.requests[0].knowledge()?;
        knowledge.methods.set_lacks_own(true);
        let made = self.send(share).await?;
        match &made.answer {
            Err(status) if status.code() == Code::Unimplemented => {
                knowledge.methods.set_lacks_own(false);
                None
            }
            _ => Some(made),
        }
    }

    /// Gives the callers of `share` the `status` of an attempt with so many `calls`.
    fn answer(&self, share: Share, calls: usize, status: Status) -> Result<BatchReply, Status> {
        let failure = Failure::of(&status);
        let is_unchanged = failure.asked() == Some(Asked::Unchanged);
        let is_copy = self.errors().merges_equal();
        if !is_unchanged && !is_copy {
            self.book_failure(failure, calls);
        }
        let is_diverted =
            failure.asked() == Some(Asked::Converted) && self.errors().keeps_lone_calls();
        let is_final = match share.unknown {
            Some(unknown) if status.code() == Code::Unavailable => return Err(unknown),
            Some(_) => false,
            None => {
                self.errors().effect(failure) == Effect::Rejected
                    || (is_unchanged || is_diverted || is_copy)
                        && matches!(
                            failure.topic(),
                            Topic::Record | Topic::Request | Topic::Credentials
                        )
                    || is_unchanged
                        && self.batch.requests[share.places.start]
                            .unbatched()
                            .is_some()
            }
        };
        if (calls == 1 || is_copy) && is_final {
            // The call has been answered, and has not failed.
            let own = Err(BatchError::Own(status));
            return Ok(BatchReply::Each(vec![own; share.places.len()]));
        }
        Err(status)
    }

    /// Asks singly for what the `reply` to so many `calls` of `share` leaves open.
    async fn complete(&self, share: &Share, calls: usize, reply: BatchReply) -> BatchReply {
        let mut parts = match reply {
            BatchReply::Each(parts) if parts.len() == share.places.len() => parts,
            reply => return reply,
        };
        let (mut open, mut unconfirmed) = (Vec::new(), Vec::new());
        for (place, part) in share.places.clone().zip(&parts) {
            let failure = part.as_ref().err().and_then(Failure::of_part);
            if let Some(Cause::Entry(code) | Cause::Unconfirmed(code)) =
                failure.and_then(|failure| failure.cause)
            {
                lock(&self.blame).on_tolerated(Code::from(*code));
            }
            let Some(failure) = failure.filter(|failure| failure.lacks_part()) else {
                continue;
            };
            match failure.cause {
                Some(Cause::Unconfirmed(code)) => unconfirmed.push((place, *code)),
                Some(Cause::Unmatched { is_in_doubt: true }) => {
                    self.was_in_doubt.store(true, Relaxed);
                }
                _ => {}
            }
            let own = share.part(place..place + 1);
            if let Recovery::Singly(why) = self.recovery(failure, &own, calls, 1) {
                open.push((place, why));
            }
        }
        if open.is_empty() {
            return BatchReply::Each(parts);
        }
        // The other callers do not wait.
        for (place, part) in share.places.clone().zip(&parts) {
            if open.binary_search_by_key(&place, |(at, _)| *at).is_err() {
                answer_early(&self.batch, place, std::slice::from_ref(part));
            }
        }
        let first = share.places.start;
        let answers = self.singly(share, &open).await;
        for ((place, _), own) in open.iter().zip(answers) {
            parts[place - first] = own;
        }
        for &(place, code) in &unconfirmed {
            self.book_confirmation(place, code, &parts[place - first], unconfirmed.len() > 1);
        }
        BatchReply::Each(parts)
    }
}

#[cfg(test)]
pub(crate) mod tests;
