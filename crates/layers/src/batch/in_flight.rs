//! Follows one batch from the call to the service below until every caller has its answer. The
//! worker spawns a task for each batch, so that neither a cancellation nor a slow fan-out delays
//! the next batch.
//!
//! The callers are answered by the batch's deadline at the latest, but the call below is not
//! dropped then. The upstream is still working on the batch, so the call keeps its permit. Dropping
//! the call would admit the next batch although no capacity has become free, and would keep an
//! overloaded upstream overloaded. (`limit/stragglers.rs` lets other batches pass a very late one,
//! at a falling rate.) `HandedOver::abandoned` notifies the service below once all callers have
//! left.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, task::yield_now};

use super::{
    Answering, Batch, BatchError, Callers, ClosedBy, Entry, HandedOver, Scheduling, Sealed, Split,
    admit::late::Delayed, admit::queue::Queue, callers::Replies, reply::Reply,
    schedule::scheduler::Finished, window::largest::Verdicts,
};
use crate::{
    clock::{answered_by, now},
    lock::lock,
};

/// Reports the end of a batch to the worker when dropped. A batch that is lost in a panic is
/// therefore reported too.
pub(super) struct Report<K: Clone> {
    pub(super) to: mpsc::UnboundedSender<Finished<K>>,
    pub(super) queue: Arc<Queue>,
    pub(super) partition: K,
    pub(super) class: usize,
    pub(super) verdicts: Verdicts,
    pub(super) sent: Instant,
    pub(super) rtt: Option<Duration>,
}

impl<K: Clone> Report<K> {
    /// Returns whether the report can be delayed. If nothing is queued and no other batch is in
    /// flight, no batch waits for this one to end.
    fn can_wait(&self) -> bool {
        self.queue.backlog() == 0 && self.queue.in_flight() == 1
    }
}

impl<K: Clone> Drop for Report<K> {
    fn drop(&mut self) {
        // The send cannot fail in normal operation: the worker ends only when no batch is in
        // flight.
        let _ = self.to.send(Finished {
            partition: self.partition.clone(),
            class: self.class,
            verdicts: self.verdicts,
            sent: self.sent,
            rtt: self.rtt,
        });
    }
}

/// The state of a batch that is kept until its answer arrives.
pub(super) struct InFlightBatch<K, P, E> {
    pub(super) partition: K,
    /// When the batch's window began to wait for a permit.
    pub(super) asked: Instant,
    pub(super) sent: Instant,
    pub(super) handed_over: HandedOver,
    pub(super) entries: u32,
    pub(super) deadline: Option<Instant>,
    /// When each request had arrived.
    pub(super) arrivals: Vec<Instant>,
    /// The number of entries in each request; empty if every request has one.
    pub(super) weights: Vec<u32>,
    pub(super) delayed: Vec<Delayed>,
    pub(super) replies: Replies<P, E>,
}

impl<K: Clone, P, E: Clone> InFlightBatch<K, P, E> {
    /// Awaits the batch's answer and gives each caller its part.
    pub(super) async fn complete<Req, C, R>(
        self,
        answer: impl Future<Output = Result<R, E>>,
        rules: Arc<C>,
        mut report: Report<K>,
    ) where
        C: Scheduling<Req, Partition = K>,
        R: Split<E, Part = P>,
    {
        let left = lock(&self.replies)
            .iter()
            .flatten()
            .filter(|reply| reply.has_left())
            .count();
        self.handed_over.set_ghosts(left);
        let mut answer = pin!(answer);
        // The number of leading callers that have left or been answered. Watching only the next
        // caller is enough to notice when all have left.
        let mut gone = 0;
        let watched = poll_fn(|cx| {
            let polled = answer.as_mut().poll(cx);
            if polled.is_pending() {
                let mut replies = lock(&self.replies);
                let rest = replies[gone..].iter_mut();
                gone += rest
                    .map(|it| {
                        it.as_mut()
                            .is_none_or(|it| it.poll_caller_gone(cx).is_ready())
                    })
                    .take_while(|is_gone| *is_gone)
                    .count();
                if gone == replies.len() {
                    self.handed_over.abandon();
                }
            }
            polled
        });
        let in_time = match self.deadline {
            Some(deadline) => answered_by(deadline.into(), watched).await,
            None => Some(watched.await),
        };
        let answered = now();
        report.verdicts = self.handed_over.verdicts();
        let is_late = in_time.is_none();
        let is_success = matches!(in_time, Some(Ok(_)));
        self.count_late(&report, rules.kind(&self.partition), answered, is_success);
        let (outcome, report) = match in_time {
            Some(outcome) => {
                let measures = outcome.as_ref().is_ok_and(Split::measures_work);
                report.rtt = self.rtt(measures, answered);
                let is_alone = self.arrivals.len() == 1 && report.can_wait();
                // Keep the report only for a batch of one on which no other batch waits. Otherwise
                // drop it now, so that the worker can send the next batch during the fan-out.
                let report = is_alone.then_some(report);
                (outcome.map_err(BatchError::Upstream), report)
            }
            None => (Err(BatchError::TimedOut), Some(report)),
        };
        let replies = std::mem::take(&mut *lock(&self.replies));
        let (committed, own_errors, abandoned) = fan_out(outcome, replies, &self.weights);
        rules.answered(
            &self.partition,
            &Answering {
                now: now(),
                asked: self.asked,
                sent: self.sent,
                handed_over: self.handed_over.at(),
                answered,
                arrivals: &self.arrivals,
                entries: self.entries,
                abandoned,
                ghosts: self.handed_over.ghosts(),
                committed,
                own_errors,
            },
        );
        let Some(mut report) = report else { return };
        if is_late {
            // The callers already have `TimedOut`. Wait for the call below to end, and report its
            // latency if it succeeds.
            let measures = answer.await.as_ref().is_ok_and(Split::measures_work);
            report.rtt = self.rtt(measures, now());
        } else {
            // Let the caller's connection run before the report wakes the worker. If both were
            // woken together, tokio would wake another thread for one of them, and a lone caller
            // might have to wait for that thread.
            yield_now().await;
        }
    }

    /// Counts the batch's calls that failed only because the limit had delayed them (see
    /// `admit/late.rs`). The batch ended at `answered`.
    fn count_late(&self, report: &Report<K>, kind: usize, answered: Instant, is_success: bool) {
        let counter = report.queue.unsent(kind);
        let took = answered - self.sent;
        if let Some(rtt) = self.rtt(is_success, answered) {
            counter.reply_time.on_success(rtt);
        }
        let needs = if is_success {
            Some(took)
        } else {
            counter.reply_time.on_failure(took)
        };
        if let Some(needs) = needs
            && !self.delayed.is_empty()
        {
            let leavers = *report.queue.leavers(kind);
            let replies = lock(&self.replies);
            // A slot is `None` if its caller was answered early, and so was not late.
            let late = self.delayed.iter().filter(|call| {
                let reply = replies[call.place].as_ref();
                reply.is_some_and(|reply| call.is_late(took, needs, reply.has_left(), &leavers))
            });
            counter.add_late(report.class, late.count() as u64);
        }
    }

    /// Returns the batch's latency, or `None` if it is not a valid sample. An error or a cache hit
    /// may return at once, and a resent batch's time spans several attempts. The latency starts at
    /// the handover, to exclude any wait for a connection.
    fn rtt(&self, measures_work: bool, answered: Instant) -> Option<Duration> {
        let is_shortcut = answered - self.sent < self.handed_over.shortcut_below();
        let measures = measures_work && !is_shortcut && !self.handed_over.was_resent();
        measures.then(|| answered - self.handed_over.at().unwrap_or(self.sent))
    }
}

/// Separates the requests, which go upstream, from the reply channels, which stay with the batch's
/// task. Empties `sealed.entries`, but keeps its allocation.
pub(super) fn unzip<Req, P, E>(
    sealed: &mut Sealed<Entry<Req, P, E>>,
    closed_by: ClosedBy,
) -> (Batch<Req>, Replies<P, E>)
where
    P: Send + 'static,
    E: Send + 'static,
{
    let mut requests = Vec::with_capacity(sealed.entries.len());
    let mut replies = Vec::with_capacity(sealed.entries.len());
    let mut deadline = sealed.entries.first().and_then(|held| held.deadline);
    for held in sealed.entries.drain(..) {
        // The batch's deadline is the latest of its calls', or `None` if any call has none.
        deadline = deadline
            .zip(held.deadline)
            .map(|(latest, deadline)| latest.max(deadline));
        requests.push(held.entry.request);
        replies.push(Some(held.entry.reply));
    }
    let replies = Arc::new(Mutex::new(replies));
    let batch = Batch {
        entries: sealed.count,
        bytes: sealed.bytes,
        closed_by,
        deadline,
        callers: Callers::of(&replies),
        ..Batch::from(requests)
    };
    (batch, replies)
}

/// Gives each caller its part. Returns the number of entries that the upstream accepted, the number
/// that it answered with an error of their own, and the number of callers that had left.
fn fan_out<R, E>(
    outcome: Result<R, BatchError<E>>,
    replies: Vec<Option<Reply<R::Part, E>>>,
    weights: &[u32],
) -> (u32, u32, usize)
where
    R: Split<E>,
    E: Clone,
{
    let parts = outcome.and_then(|answer| answer.split(replies.len()));
    let (mut committed, mut own_errors, mut abandoned) = (0, 0, 0);
    match parts {
        Ok(parts) => {
            let mut weights = weights.iter();
            for (reply, part) in replies.into_iter().zip(parts) {
                let weight = weights.next().copied().unwrap_or(1);
                match &part {
                    Ok(_) => committed += weight,
                    Err(BatchError::Own(_)) => own_errors += weight,
                    Err(_) => {}
                }
                abandoned += usize::from(reply.is_some_and(|reply| !reply.send(part)));
            }
        }
        Err(error) => {
            for reply in replies.into_iter().flatten() {
                abandoned += usize::from(!reply.send(Err(error.clone())));
            }
        }
    }
    (committed, own_errors, abandoned)
}
