//! One attempt: it waits for its permit, leaves out callers who have left, and awaits its answer.

use std::{ops::Range, pin::pin, sync::Arc, time::Duration};

use ferry_layers::{
    batch::{Batch, HandedOver},
    clock::answered_by,
};
use ferry_policy::Retry;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::{Below, Recovering};
use crate::{
    call::{BatchReply, Call, CallRecord, Cause, Failure, Unbatched, codes::is_too_large, receipt},
    pipeline::{
        prune::{expand_reply, still_waiting, subset},
        recover::{Effect, LoneRead},
        timeout::{given_up, is_given_up, unanswered},
    },
};

/// How long other batches wait for the result of one that is sent again in turn.
const TURN: Duration = Duration::from_millis(500);

/// An attempt that was made.
pub(super) struct Attempt {
    pub(super) answer: Result<BatchReply, Status>,
    /// How many calls it was made with. One whose caller has left since may be the one at fault.
    pub(super) calls: usize,
}

/// Some calls of a batch, and what has happened to them.
#[derive(Clone)]
pub(super) struct Share {
    pub(super) places: Range<usize>,
    /// Nothing is sent after this.
    pub(super) end: Instant,
    /// The status of an earlier attempt that may have taken effect. If a later one is refused, that
    /// does not mean that nothing was done.
    pub(super) unknown: Option<Status>,
    /// Why its one call leaves as its caller's own, if it does.
    pub(super) unbatched: Option<Unbatched>,
    pub(super) lone_read: LoneRead,
    /// The status for which its batch was split, if it is a half.
    pub(super) bisected_on: Option<Code>,
}

impl Share {
    pub(super) fn part(&self, places: Range<usize>) -> Self {
        Self {
            places,
            ..self.clone()
        }
    }

    pub(super) fn remains(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }
}

impl<S: Below> Recovering<S> {
    /// Waits for a permit, then sends those calls of `share` again whose callers still wait. `None` if
    /// nothing was sent, because nobody waited any more or it was too late.
    pub(super) async fn send(&self, share: &Share) -> Option<Attempt> {
        let (batch, places) = (&self.batch, &share.places);
        let mut below = self.below.clone();
        let place = timeout_at(share.end, self.place.acquire()).await;
        still_waiting(batch, places).next()?;
        let ready = timeout_at(share.end, batch.until_ready(&mut below)).await;
        if let Err(status) = ready.ok()? {
            let answer = Err(status);
            return Some(Attempt { answer, calls: 0 });
        }
        let stay: Vec<usize> = still_waiting(batch, places).collect();
        if stay.is_empty() || Instant::now() >= share.end {
            return None;
        }
        let mut attempt = subset(batch, &stay);
        if let Some(why) = share.unbatched {
            unbatch(&mut attempt, why);
        }
        if let Some(session) = &self.session {
            session.mark(&mut attempt, places);
            receipt::ask(&mut Arc::make_mut(&mut attempt.requests)[0]);
        }
        // In a task of its own it keeps its permit, even if nobody awaits its answer any more.
        let sent = tokio::spawn(below.call(attempt));
        drop(place);
        let sent = async move { sent.await.unwrap_or_else(|_| Err(unanswered())) };
        let retry = self.errors().on_error.retry.as_ref();
        let sent = in_time(sent, &batch.handed_over, retry);
        let request = self.requests().on_sent(share.bisected_on);
        let answer = match answered_by(share.end, pin!(sent)).await {
            Some(Ok(reply)) if stay.len() < places.len() => Ok(expand_reply(reply, &stay, places)),
            Some(answer) => answer,
            None if batch.deadline > Some(share.end.into_std()) => Err(given_up()),
            None => Err(unanswered()),
        };
        request.end(code_of(&answer));
        let calls = stay.len();
        Some(Attempt { answer, calls })
    }

    /// Like `send`, but first waits for the retry budget, which counts the attempt under `reason`.
    pub(super) async fn send_when_allowed(&self, reason: &str, share: &Share) -> Option<Attempt> {
        if share.remains().is_zero() {
            return None;
        }
        let waits = || still_waiting(&self.batch, &share.places).next().is_some();
        let budget = self.budget();
        let permission = budget.acquire(reason, self.batch.bytes, share.end, waits);
        let permission = permission.await?;
        let mut sending = pin!(self.send(share));
        let Ok(made) = tokio::time::timeout(TURN, &mut sending).await else {
            // Perhaps only this one hangs, and the others wait for its result.
            drop(permission);
            return sending.await;
        };
        let made = made?;
        permission.ended(match &made.answer {
            Ok(_) => true,
            // An upstream that rejects the batch is at work.
            Err(status) => {
                is_too_large(status)
                    || self.errors().effect(Failure::of(status)) == Effect::Rejected
            }
        });
        Some(made)
    }
}

/// The code with which a request ended, as far as the upstream is concerned.
pub(super) fn code_of(answer: &Result<BatchReply, Status>) -> Code {
    match answer {
        Ok(_) => Code::Ok,
        Err(status) if is_given_up(status) => Code::DeadlineExceeded,
        Err(status) => status.code(),
    }
}

/// Has the one call of `attempt` leave as its caller's own, with its own deadline and trace.
fn unbatch(attempt: &mut Batch<Call>, why: Unbatched) {
    let call = &mut Arc::make_mut(&mut attempt.requests)[0];
    let unasked = || Arc::new(CallRecord::unasked(Vec::new(), None, false));
    call.record.get_or_insert_with(unasked).set_unbatched(why);
    attempt.deadline = call.deadline.into_iter().chain(attempt.deadline).min();
    attempt.trace = None;
}

/// Waits for an attempt's answer as long as one attempt may take. After that the answer is awaited in
/// the background, where the attempt keeps its permit.
///
/// The time starts when the batch is handed over to the upstream. A batch that still waits
/// for a connection has not been attempted; sending it again would only queue another copy
/// beside it, to be sent at the same moment.
pub(super) async fn in_time<F>(
    answer: F,
    handed_over: &HandedOver,
    retry: Option<&Retry>,
) -> F::Output
where
    F: Future<Output = Result<BatchReply, Status>> + Send + 'static,
{
    let Some(timeout) = retry.and_then(|retry| retry.attempt_timeout) else {
        return answer.await;
    };
    let mut answer = Box::pin(answer);
    let began = Instant::now();
    let mut end = began + timeout;
    loop {
        if let Some(answer) = answered_by(end, &mut answer).await {
            return answer;
        }
        // An earlier attempt was handed over before this one began.
        let sent = handed_over.last().map(Instant::from_std);
        let sent = sent.filter(|sent| *sent >= began);
        let later = sent.unwrap_or_else(Instant::now) + timeout;
        if later <= end {
            tokio::spawn(answer);
            return Err(Cause::AttemptTimedOut.of(unanswered()));
        }
        end = later;
    }
}
