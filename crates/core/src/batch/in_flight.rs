//! One batch in flight: from the call of the service below until every caller has its answer.
//!
//! Each batch has a task of its own, so neither a caller that leaves nor a slow fan-out
//! delays the next batch. The callers are answered at the batch's deadline at the latest,
//! but the call below is not dropped then. The upstream is still working on it, and as long
//! as it does, the permit that travels with the call stays taken. (A batch that is late
//! lets others past it, but ever more slowly: `limit/stragglers.rs`.) Dropping the call
//! would let the next batch in although nothing has become free, and that is how an
//! overloaded upstream stays overloaded. The service below is told when all callers have left.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, task::yield_now};

use super::{
    Answering, Batch, BatchError, Callers, ClosedBy, Coalesce, Entry, HandedOver, Sealed, Split,
    admit::late::Delayed, admit::queue::Queue, callers::Replies, reply::Reply,
    schedule::scheduler::Finished, window::largest::Verdicts,
};
use crate::{
    clock::{answered_by, now},
    lock::lock,
};

/// Reports the end of a batch when dropped, even by a panic, so that a lost batch frees its place.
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
    /// Whether nothing waits and nothing else is in flight, so that the batch's end lets
    /// nothing leave.
    fn can_wait(&self) -> bool {
        self.queue.backlog() == 0 && self.queue.in_flight() == 1
    }
}

impl<K: Clone> Drop for Report<K> {
    fn drop(&mut self) {
        // This arrives: the worker outlives its batches, and ends only when none is in flight.
        let _ = self.to.send(Finished {
            partition: self.partition.clone(),
            class: self.class,
            verdicts: self.verdicts,
            sent: self.sent,
            rtt: self.rtt,
        });
    }
}

/// What is remembered about a batch until its answer comes.
pub(super) struct InFlightBatch<K, P, E> {
    pub(super) partition: K,
    /// When its window began to wait for readiness.
    pub(super) asked: Instant,
    pub(super) sent: Instant,
    pub(super) handed_over: HandedOver,
    pub(super) entries: u32,
    pub(super) deadline: Option<Instant>,
    /// When each request had arrived.
    pub(super) arrivals: Vec<Instant>,
    /// The entries of each request; empty if each is one entry.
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
        C: Coalesce<Req, Partition = K>,
        R: Split<E, Part = P>,
    {
        let left = lock(&self.replies)
            .iter()
            .flatten()
            .filter(|reply| reply.has_left())
            .count();
        self.handed_over.set_ghosts(left);
        let mut answer = pin!(answer);
        // Only the first caller that still waits is watched.
        let mut gone = 0;
        let watched = poll_fn(|cx| {
            let polled = answer.as_mut().poll(cx);
            if polled.is_pending() {
                let mut replies = lock(&self.replies);
                let rest = replies[gone..].iter_mut();
                gone += rest
                    .map(|it| it.as_mut().is_none_or(|it| it.poll_left(cx).is_ready()))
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
            // All callers have been answered. What still counts is that the batch ends, and
            // how long it took if it succeeds.
            let measures = answer.await.as_ref().is_ok_and(Split::measures_work);
            report.rtt = self.rtt(measures, now());
        } else {
            // The caller's connection has its turn first. If the worker were woken at the same
            // time, tokio would wake another thread for one of them, and a caller who is alone
            // would wait for that.
            yield_now().await;
        }
    }

    /// Counts the calls of this `kind` that the limit had held for too long to be `answered` in time.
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
            // A caller without a reply was answered before the others.
            let late = self.delayed.iter().filter(|call| {
                let reply = replies[call.place].as_ref();
                reply.is_some_and(|reply| call.is_late(took, needs, reply.has_left(), &leavers))
            });
            counter.add_late(report.class, late.count() as u64);
        }
    }

    /// How long the upstream took, if that shows how long batches take. An error or a cache hit may
    /// come at once, and so does not measure the work. Nor does the time of a batch that was sent
    /// again, or the time in which there was no connection to send it on.
    fn rtt(&self, measures_work: bool, answered: Instant) -> Option<Duration> {
        let is_shortcut = answered - self.sent < self.handed_over.shortcut_below();
        let measures = measures_work && !is_shortcut && !self.handed_over.was_resent();
        measures.then(|| answered - self.handed_over.at().unwrap_or(self.sent))
    }
}

/// Separates the requests, which go upstream, from the replies, which stay here. Leaves
/// `sealed` empty, but with its memory.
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
        // `None` is later than any `Some`.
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

/// Gives each caller its part. Returns how many entries, by weight, the upstream accepted,
/// how many it answered with an error of their own, and how many callers had left.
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
