//! Sends a failed batch again where the policy says that this is safe: all of it after a
//! transient status, and in halves after a status that rejects it because of some of its
//! entries.
//!
//! This layer stands between the windows and the limit. So every resend needs a permit
//! again and queues for it, and a batch that waits between two attempts holds none. Which
//! calls are sent again is decided when that permit is granted, as at a sealing: calls
//! whose callers have left meanwhile are left out. `retry_budget.rs` bounds how much is sent
//! again, and when.
//!
//! An attempt that is not answered within its `attempt_timeout` keeps its own permit,
//! because the upstream may still be at work on it.

mod isolate;

use std::{
    ops::Range,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError, HandedOver},
    clock::answered_by,
};
use ferry_policy::{Method, OnError, Retry};
use futures_util::future::{BoxFuture, Either, TryFutureExt as _, join};
use prometheus::IntCounterVec;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use tonic::{Code, Status};
use tower::{Layer, Service};

use self::isolate::Allowance;
use super::{
    prune::{expand_reply, split_reply, still_waiting, subset},
    record_calls::answer_early,
    rejection::MethodErrors,
    retry_budget::RetryBudget,
    rpc_status::Throttle,
    shared_error::for_callers,
    timeout::{BatchTimeout, given_up, unanswered},
    write_session::WriteSession,
};
use crate::call::{BatchReply, Call};

/// How long other batches wait for the result of one that is sent again in turn.
const TURN: Duration = Duration::from_millis(500);
/// The longest mean pause between two attempts, unless the policy begins with a longer one.
const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

/// The fraction by which a pause that the upstream asks for may be lengthened.
const THROTTLE_JITTER: f64 = 0.2;

/// Adds [`RetryService`] to a service: it sends failed batches again where the policy allows that.
#[derive(Clone, Debug)]
pub struct RetryLayer(Arc<Rules>);

#[derive(Debug)]
struct Rules {
    /// By method.
    errors: Vec<MethodErrors>,
    /// By method too, since an upstream may serve one method and fail another.
    budgets: Vec<RetryBudget>,
    allowances: Vec<Allowance>,
    /// By method: whether its attempts carry a write id.
    identified: Vec<bool>,
    /// No attempt begins later than this after the first.
    timeout: BatchTimeout,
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
        Self::of(errors.collect(), Vec::new(), timeout.into(), counted)
    }

    /// A layer for these `methods`, whose plans may ask for bisection too.
    pub fn of_methods(methods: &[&Method], timeout: BatchTimeout, counted: IntCounterVec) -> Self {
        let errors = methods.iter().map(|method| MethodErrors {
            on_error: method.on_error.clone(),
            plan: Some(Arc::clone(&method.plan)),
        });
        let identified = methods.iter().map(|method| method.has_write_ids());
        Self::of(errors.collect(), identified.collect(), timeout, counted)
    }

    fn of(
        errors: Vec<MethodErrors>,
        identified: Vec<bool>,
        timeout: BatchTimeout,
        counted: IntCounterVec,
    ) -> Self {
        let methods = errors.iter().filter(|rules| !rules.is_final()).count();
        let new = |_| RetryBudget::new(methods, counted.clone());
        Self(Arc::new(Rules {
            budgets: errors.iter().map(new).collect(),
            allowances: errors.iter().map(|_| Allowance::default()).collect(),
            errors,
            identified,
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
            place: Arc::new(Semaphore::new(1)),
        }
    }
}

/// The service of [`RetryLayer`].
#[derive(Clone, Debug)]
pub struct RetryService<S> {
    below: S,
    rules: Arc<Rules>,
    /// The one place that resends have in the line for permits. If each had its own, a caller
    /// whose batches are all rejected would take most permits from everybody else.
    place: Arc<Semaphore>,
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
        if self.rules.errors[batch.requests[0].method].is_final() {
            let breaker = batch.requests[0].breaker().cloned();
            let answer = self.below.call(batch);
            if breaker.is_none() {
                return Either::Left(answer);
            }
            return Either::Right(Box::pin(
                answer.map_err(move |it| for_callers(it, breaker.as_ref())),
            ));
        }
        let now = Instant::now();
        let end = now + self.rules.timeout.of(&batch, now);
        let end = batch
            .deadline
            .map_or(end, |callers| end.min(callers.into()));
        batch.deadline = Some(end.into());
        let all = 0..batch.requests.len();
        let is_identified = self.rules.identified.get(batch.requests[0].method) == Some(&true);
        let session = is_identified.then(|| WriteSession::begin(all.len()));
        let session = session.flatten();
        if let Some(session) = &session {
            session.mark(&mut batch, &all);
        }
        let first = self.below.call(batch.clone());
        let retry = self.rules.errors[batch.requests[0].method]
            .on_error
            .retry
            .clone();
        let mut retries = Retries {
            // A clone holds no permit.
            below: self.below.clone(),
            rules: Arc::clone(&self.rules),
            place: Arc::clone(&self.place),
            session,
            end,
        };
        Either::Right(Box::pin(async move {
            retries.budget(&batch).sent();
            let method = batch.requests[0].method;
            retries.rules.allowances[method].earn(batch.entries.into());
            let first = Attempt {
                answer: in_time(first, &batch.handed_over, retry.as_ref()).await,
                sent: all.len(),
            };
            let end = retries.until_final(&batch, &all, first, None).await;
            match end.answer {
                Err(status) if retries.bisects(&status, end.sent, &batch, &all) => {
                    // If a half hangs, this has to end before the callers' time does, or those
                    // who come after it are never told that nothing was done for them.
                    let left = retries.end.saturating_duration_since(Instant::now());
                    retries.end -= left / 16;
                    let parts = retries
                        .halve(&batch, all, status.clone(), end.unknown)
                        .await;
                    if let Some(breaker) = batch.requests[0].breaker()
                        && parts.iter().all(Result::is_ok)
                    {
                        breaker.on_failure(&status, true);
                    }
                    Ok(BatchReply::Each(parts))
                }
                Err(status) if retries.isolates(&status, end.sent, &batch) => Ok(BatchReply::Each(
                    Box::pin(retries.isolate(&batch, all, status)).await,
                )),
                Err(status) if retries.is_own(&status, end.sent, &end.unknown, &batch) => {
                    let own = Err(BatchError::Own(for_callers(
                        status,
                        batch.requests[0].breaker(),
                    )));
                    Ok(BatchReply::Each(vec![own; all.len()]))
                }
                answer => answer.map_err(|it| for_callers(it, batch.requests[0].breaker())),
            }
        }))
    }
}

/// An answer for each caller.
type Parts = Vec<Result<Bytes, BatchError<Status>>>;

/// An attempt that was made.
struct Attempt {
    /// `None` if no answer came in time.
    answer: Option<Result<BatchReply, Status>>,
    /// How many calls it was made with.
    sent: usize,
}

impl Attempt {
    /// Whether another attempt may succeed.
    fn is_retryable(&self, retry: &Retry) -> bool {
        match &self.answer {
            Some(Ok(_)) => false,
            Some(Err(status)) => retry.on.contains(&status.code()),
            None => true,
        }
    }

    fn answer(self) -> Result<BatchReply, Status> {
        self.answer.unwrap_or_else(|| Err(unanswered()))
    }
}

/// The result of the last attempt, and how many calls it was made with.
struct FinalResult {
    answer: Result<BatchReply, Status>,
    sent: usize,
    unknown: UnknownOutcome,
}

/// The status of an earlier attempt that may have taken effect. If a later attempt is
/// refused, that does not mean that the earlier one did nothing.
type UnknownOutcome = Option<Status>;

/// Waits for an attempt's answer as long as one attempt may take. After that this is `None`, and
/// the answer is awaited in the background, where the attempt keeps its permit.
///
/// The time starts when the batch is handed over to the upstream. A batch that still waits
/// for a connection has not been attempted; sending it again would only queue another copy
/// beside it, to be sent at the same moment.
async fn in_time<F>(answer: F, handed_over: &HandedOver, retry: Option<&Retry>) -> Option<F::Output>
where
    F: Future<Output = Result<BatchReply, Status>> + Send + 'static,
{
    let Some(timeout) = retry.and_then(|retry| retry.attempt_timeout) else {
        return Some(answer.await);
    };
    let mut answer = Box::pin(answer);
    let began = Instant::now();
    let mut end = began + timeout;
    loop {
        if let Some(answer) = answered_by(end, &mut answer).await {
            return Some(answer);
        }
        // An earlier attempt was handed over before this one began.
        let sent = handed_over.last().map(Instant::from_std);
        let sent = sent.filter(|sent| *sent >= began);
        let later = sent.unwrap_or_else(Instant::now) + timeout;
        if later <= end {
            tokio::spawn(answer);
            return None;
        }
        end = later;
    }
}

/// A batch that may have to be sent again, and the means to do so.
struct Retries<S> {
    below: S,
    rules: Arc<Rules>,
    place: Arc<Semaphore>,
    session: Option<WriteSession>,
    /// Nothing is sent after this.
    end: Instant,
}

impl<S> Retries<S>
where
    S: Service<Batch<Call>, Response = BatchReply, Error = Status>,
    S: Clone + Send + Sync,
    S::Future: Send + 'static,
{
    /// Waits for a permit, then sends those calls of `range` again whose callers still
    /// wait. Neither takes longer than until `end`. `None` if nothing was sent, because nobody
    /// waited any more or it was too late.
    async fn send(&self, batch: &Batch<Call>, range: &Range<usize>) -> Option<Attempt> {
        let made = |answer, sent| Some(Attempt { answer, sent });
        let mut below = self.below.clone();
        let place = timeout_at(self.end, self.place.acquire()).await;
        if let Err(status) = timeout_at(self.end, batch.until_ready(&mut below))
            .await
            .ok()?
        {
            return made(Some(Err(status)), 0);
        }
        drop(place);
        let stay: Vec<usize> = still_waiting(batch, range).collect();
        if stay.is_empty() || Instant::now() >= self.end {
            return None;
        }
        let mut attempt = subset(batch, &stay);
        if let Some(session) = &self.session {
            session.mark(&mut attempt, range);
        }
        // In a task of its own it keeps its permit, even if nobody awaits its answer any more.
        let sent = tokio::spawn(below.call(attempt));
        let sent = async move { sent.await.unwrap_or_else(|_| Err(unanswered())) };
        let sent = in_time(sent, &batch.handed_over, self.retry(batch));
        let answer = match answered_by(self.end, pin!(sent)).await {
            Some(Some(Ok(reply))) if stay.len() < range.len() => {
                Some(Ok(expand_reply(reply, &stay, range)))
            }
            None if batch.deadline > Some(self.end.into_std()) => Some(Err(given_up())),
            answer => answer.flatten(),
        };
        made(answer, stay.len())
    }

    /// The policy's rule for sending `batch` again unchanged.
    fn retry(&self, batch: &Batch<Call>) -> Option<&Retry> {
        self.rules.errors[batch.requests[0].method]
            .on_error
            .retry
            .as_ref()
    }

    /// What bounds the resends of the batch's method.
    fn budget(&self, batch: &Batch<Call>) -> &RetryBudget {
        &self.rules.budgets[batch.requests[0].method]
    }

    /// Sends the calls of `range` again as long as the result is one that may pass.
    async fn until_final(
        &self,
        batch: &Batch<Call>,
        range: &Range<usize>,
        mut last: Attempt,
        mut unknown: UnknownOutcome,
    ) -> FinalResult {
        let retry = self.retry(batch);
        for attempt in 1..retry.map_or(1, |retry| retry.attempts) {
            let Some(retry) = retry.filter(|retry| last.is_retryable(retry)) else {
                break;
            };
            let longest = LONGEST_BACKOFF.max(retry.backoff);
            let mean = (retry.backoff * 2_u32.saturating_pow(attempt - 1)).min(longest);
            // With jitter, or all batches that one failure hit would come back at once.
            let wait = mean.mul_f64(0.5 + fastrand::f64());
            let asked = match &last.answer {
                Some(Err(status)) => Throttle::of(status),
                _ => Throttle::After(Duration::ZERO),
            };
            let remains = self.end.saturating_duration_since(Instant::now());
            let wait = match asked {
                // Jitter only lengthens what the upstream asks for.
                Throttle::After(asked) if asked < remains => {
                    let jitter = asked.mul_f64(THROTTLE_JITTER).min((remains - asked) / 2);
                    wait.max(asked + jitter.mul_f64(fastrand::f64()))
                }
                Throttle::After(_) | Throttle::Never => break,
            };
            if wait >= remains {
                break;
            }
            tokio::time::sleep(wait).await;
            let Some(made) = self.send_when_allowed("retry", batch, range).await else {
                break;
            };
            unknown = unknown.or(self.unknown(batch, std::mem::replace(&mut last, made)));
        }
        let sent = last.sent;
        let answer = match (last.answer(), &unknown) {
            (Err(refused), Some(unknown)) if refused.code() == Code::Unavailable => {
                Err(unknown.clone())
            }
            (answer, _) => answer,
        };
        FinalResult {
            answer,
            sent,
            unknown,
        }
    }

    /// The status of `made`, which failed, if it may have taken effect nevertheless; `None`
    /// if its calls were certainly refused.
    fn unknown(&self, batch: &Batch<Call>, made: Attempt) -> UnknownOutcome {
        let status = made.answer().err()?;
        let refused = status.code() == Code::Unavailable || self.rejects(&status, batch);
        (!refused).then_some(status)
    }

    /// Whether to split the calls of `range`: `status` rejects the batch because of some of
    /// them, several were `sent`, and somebody still waits for an answer of their own. What
    /// counts is how many were sent, since the call at fault may be the one whose caller
    /// has left.
    fn bisects(
        &self,
        status: &Status,
        sent: usize,
        batch: &Batch<Call>,
        range: &Range<usize>,
    ) -> bool {
        self.rejects(status, batch) && sent > 1 && still_waiting(batch, range).next().is_some()
    }

    /// Whether `status` is the answer to one call itself: it was `sent` alone and rejected, and no
    /// earlier attempt may have taken effect.
    fn is_own(
        &self,
        status: &Status,
        sent: usize,
        unknown: &UnknownOutcome,
        batch: &Batch<Call>,
    ) -> bool {
        sent == 1 && unknown.is_none() && self.rejects(status, batch)
    }

    /// Whether `status` rejects `batch` because of some of its calls.
    fn rejects(&self, status: &Status, batch: &Batch<Call>) -> bool {
        self.rules.errors[batch.requests[0].method].rejects(status)
    }

    /// Waits as long as the `status` that rejects a batch asks for, before its halves are sent.
    /// One that forbids a retry is about the same request, which no half is.
    async fn obey(&self, status: &Status) {
        if let Throttle::After(delay) = Throttle::of(status)
            && !delay.is_zero()
        {
            tokio::time::sleep(delay.min(self.end.saturating_duration_since(Instant::now()))).await;
        }
    }

    /// Finds each caller's own answer by halving the batch: k entries at fault among n cost
    /// about 2·k·log2(n) batches. `status` has rejected the calls of `range`.
    fn halve<'a>(
        &'a self,
        batch: &'a Batch<Call>,
        range: Range<usize>,
        status: Status,
        unknown: UnknownOutcome,
    ) -> BoxFuture<'a, Parts> {
        Box::pin(async move {
            report_refused(batch, &range);
            self.obey(&status).await;
            let middle = range.start + range.len() / 2;
            let halves = batch.requests[range.clone()].split_at(range.len() / 2);
            let errors = &self.rules.errors[batch.requests[0].method];
            // A write id covers all calls before its own.
            let is_ordered = self.session.is_some() || errors.orders(halves);
            let first = self.send_half(batch, range.start..middle, unknown.clone());
            let second = self.send_half(batch, middle..range.end, unknown);
            let (mut first, second) = match is_ordered {
                true => (first.await, second.await),
                false => join(first, second).await,
            };
            first.extend(second);
            first
        })
    }

    async fn send_half(
        &self,
        batch: &Batch<Call>,
        range: Range<usize>,
        unknown: UnknownOutcome,
    ) -> Parts {
        let for_all = |error| vec![Err(error); range.len()];
        let made = match Instant::now() < self.end {
            true => self.send_when_allowed("bisect", batch, &range).await,
            false => None,
        };
        let Some(made) = made else {
            // What was said of the whole batch may be true of other callers alone.
            return for_all(BatchError::Upstream(unknown.unwrap_or_else(not_sent_again)));
        };
        let end = self.until_final(batch, &range, made, unknown).await;
        let parts = match end.answer {
            Ok(reply) => split_reply(reply, range.len()),
            Err(status) if self.bisects(&status, end.sent, batch, &range) => {
                return self.halve(batch, range, status, end.unknown).await;
            }
            Err(status) if self.isolates(&status, end.sent, batch) => {
                self.isolate(batch, range.clone(), status).await
            }
            Err(status) if self.is_own(&status, end.sent, &end.unknown, batch) => {
                for_all(BatchError::Own(status))
            }
            Err(status) => for_all(BatchError::Upstream(for_callers(
                status,
                batch.requests[0].breaker(),
            ))),
        };
        if let [Err(_)] = parts[..] {
            report_refused(batch, &range);
        }
        // These callers do not wait for the other halves.
        answer_early(batch, range.start, &parts);
        parts
    }

    /// Sends the calls of `range` again once that is allowed; `None` if nothing was sent.
    async fn send_when_allowed(
        &self,
        reason: &str,
        batch: &Batch<Call>,
        range: &Range<usize>,
    ) -> Option<Attempt> {
        let waits = || still_waiting(batch, range).next().is_some();
        let budget = self.budget(batch);
        let permission = budget.acquire(reason, batch.bytes, self.end, waits).await?;
        let mut sending = pin!(self.send(batch, range));
        let Ok(made) = tokio::time::timeout(TURN, &mut sending).await else {
            // Perhaps only this one hangs, and the others wait for its result.
            drop(permission);
            return sending.await;
        };
        let made = made?;
        permission.ended(match &made.answer {
            Some(Ok(_)) => true,
            // An upstream that rejects the batch is at work.
            Some(Err(status)) => self.rejects(status, batch),
            None => false,
        });
        Some(made)
    }
}

/// The status of calls whose batch was rejected and for which it was not found out whether they
/// were at fault.
fn not_sent_again() -> Status {
    Status::unavailable(
        "the batch was rejected, perhaps because of other calls, and this one could not be sent \
         again in time: it did not take effect",
    )
}

fn report_refused(batch: &Batch<Call>, range: &Range<usize>) {
    subset(batch, &Vec::from_iter(range.clone())).report_taken(false);
}

#[cfg(test)]
pub(crate) mod tests;
