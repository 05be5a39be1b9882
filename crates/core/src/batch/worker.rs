//! The worker: one task that owns the windows of all partitions of one (upstream, group).
//!
//! Because it owns all of them it can share out the permits fairly (`schedule.rs`). It asks
//! the service below for readiness only while a window is due. Readiness means that a batch
//! may leave now, and the window is sealed at that moment.
//!
//! Every caller waits behind this task. So a panic in a callback of the user's rules, or in
//! the service below, is caught and ends nothing else (`catch_panic`).

use std::{
    future::{Future, pending, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};

use tokio::{sync::mpsc, task::unconstrained};
use tower::Service;

use super::{
    Batch, BatchError, Coalesce, Entry, Held, PartOf, Sealed, Sealing, Split, Weight, Window,
    flows::FLOWS,
    in_flight::{Finished, InFlightBatch, Report, unzip},
    merging::Merging,
    pace::{Pace, UpstreamState},
    partitions::Partitions,
    queue::Queue,
    service::Submitted,
    settings::{after, earlier},
    shed::{Refusals, shed_doomed},
    wakeup::SleepHistory,
    weight::Scale,
    window::{Caller, ClosedBy},
};
use crate::{clock::now, limit::ask::asking};

mod next;

use next::Next;

type EntryOf<Req, S> = Entry<Req, PartOf<S, Req>, <S as Service<Batch<Req>>>::Error>;

type SubmittedOf<Req, C, S> = Submitted<
    Req,
    <C as Coalesce<Req>>::Partition,
    PartOf<S, Req>,
    <S as Service<Batch<Req>>>::Error,
>;

/// Entries taken from the channel in one go.
const TAKEN_AT_ONCE: usize = 256;

pub(super) struct Worker<Req, C, S>
where
    C: Coalesce<Req>,
    S: Service<Batch<Req>>,
    S::Response: Split<S::Error>,
{
    below: S,
    rules: Arc<C>,
    queue: Arc<Queue>,
    intake: mpsc::UnboundedReceiver<SubmittedOf<Req, C, S>>,
    /// Entries taken from the channel since the start, by weight.
    seen: u64,
    sleeps: SleepHistory,
    /// Buffers for the entries taken, and those sealed, in one go. They are empty in
    /// between, and kept for their memory.
    taken: Vec<SubmittedOf<Req, C, S>>,
    sealed: Sealed<EntryOf<Req, S>>,
    windows: Partitions<C::Partition, EntryOf<Req, S>>,
    finished: mpsc::UnboundedReceiver<Finished<C::Partition>>,
    report: mpsc::UnboundedSender<Finished<C::Partition>>,
    upstream: UpstreamState,
    pace: Pace,
    refusals: Refusals,
    /// Whether the last batch came from a busy window (`schedule.rs`).
    after_busy: bool,
    /// When each flow last sent a batch.
    served: Box<[Option<Instant>; FLOWS]>,
    merging: Merging,
    /// The timeout of a batch applies only to callers without a deadline.
    pub(super) keeps_deadlines: bool,
    /// Since when at least one window has been due without a break.
    due_since: Option<Instant>,
    /// Whether the service below was asked for readiness and has not answered yet: we then
    /// hold a place in its line.
    awaits_permit: bool,
}

impl<Req, C, S> Worker<Req, C, S>
where
    C: Coalesce<Req>,
    S: Service<Batch<Req>, Error: Clone + Send + Sync>,
    S: Clone + Send + 'static,
    S::Response: Split<S::Error, Part: Send> + Send,
    S::Future: Send + 'static,
    Req: Send + Sync + 'static,
{
    pub(super) fn new(
        below: S,
        rules: Arc<C>,
        queue: Arc<Queue>,
        intake: mpsc::UnboundedReceiver<SubmittedOf<Req, C, S>>,
    ) -> Self {
        let (report, finished) = mpsc::unbounded_channel();
        Self {
            below,
            rules,
            queue,
            intake,
            seen: 0,
            sleeps: SleepHistory::default(),
            taken: Vec::new(),
            sealed: Sealed::default(),
            windows: Partitions::default(),
            finished,
            report,
            upstream: UpstreamState::default(),
            pace: Pace::default(),
            refusals: Refusals::default(),
            after_busy: false,
            served: Box::new([None; FLOWS]),
            merging: Merging::default(),
            keeps_deadlines: false,
            due_since: None,
            awaits_permit: false,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            self.take_arrivals();
            self.take_finished();
            let now = now();
            let Next { due, ask, sleep } = self.next(now);
            self.due_since = due.as_ref().map(|_| self.due_since.unwrap_or(now));
            if due.is_none() && std::mem::take(&mut self.awaits_permit) {
                // Nothing is due any more, but we still stand in the line for permits, with
                // others behind us. A fresh clone has no place in that line.
                self.below = self.below.clone();
            }
            if due.is_none() && self.is_done() {
                return;
            }
            if due.is_none() {
                // No window waits for a permit, so what is queued counts as free to leave.
                self.queue.set_spacing(None);
            }
            self.awaits_permit |= due.is_some();
            // Biased: a window that is due leaves before new entries join it. Otherwise
            // steady traffic would postpone it for ever.
            tokio::select! {
                biased;
                ready = poll_fn(|cx| {
                    let ask = || asking(ask, || self.below.poll_ready(cx));
                    let Some((ready, is_rising)) = catch_panic(ask) else {
                        return Poll::Ready(Err(BatchError::Unanswered));
                    };
                    if is_rising {
                        self.pace.waits_for_rise(now);
                    }
                    if ready.is_pending() {
                        let spacing = self.pace.spacing_of(self.upstream.in_flight);
                        self.queue.set_spacing(spacing.filter(|_| !is_rising));
                    }
                    ready.map_err(BatchError::Upstream)
                }), if due.is_some() => {
                    let (partition, closed_by) = due.expect("readiness is asked for a due window");
                    self.awaits_permit = false;
                    match ready {
                        Ok(()) => self.seal_and_send(&partition, closed_by),
                        Err(error) => self.fail(&error),
                    }
                }
                Some(finished) = self.finished.recv() => self.finish(&finished),
                () = self.queue.wakeup().wait(&mut self.sleeps, sleep) => {}
                () = sleep_until(sleep.timer) => {}
            }
        }
    }

    fn is_done(&self) -> bool {
        self.upstream.draining && self.upstream.in_flight == 0
    }

    /// Moves everything that is in the channel to its window.
    ///
    /// This does not use `try_recv`, which parks the thread while a caller is in the midst
    /// of sending. Everything else on the thread would then stand still until the caller's
    /// thread has its next turn: on a starved machine, a second and more.
    fn take_arrivals(&mut self) {
        let mut taken = std::mem::take(&mut self.taken);
        while let Poll::Ready(count) = self.poll_arrivals(&mut taken) {
            if count == 0 {
                self.upstream.draining = true;
                break;
            }
            for (partition, held) in taken.drain(..) {
                self.seen += u64::from(held.weight.entries);
                self.enqueue(partition, held);
            }
        }
        self.taken = taken;
    }

    /// Callers wake the worker, so this needs no waker.
    fn poll_arrivals(&mut self, taken: &mut Vec<SubmittedOf<Req, C, S>>) -> Poll<usize> {
        poll_now(|cx| self.intake.poll_recv_many(cx, taken, TAKEN_AT_ONCE))
    }

    /// Takes in every batch that has ended. While windows are due and permits are free, `run`
    /// does not come to it otherwise.
    fn take_finished(&mut self) {
        while let Poll::Ready(Some(finished)) = poll_now(|cx| self.finished.poll_recv(cx)) {
            self.finish(&finished);
        }
    }

    fn enqueue(&mut self, partition: C::Partition, held: Held<EntryOf<Req, S>>) {
        let window = match self.windows.window_mut(&partition) {
            Some(window) => window,
            None => self.open(&partition, held.weight),
        };
        window.push(held);
    }

    /// The window for an entry of this `weight` whose partition has none.
    #[cold]
    fn open(&mut self, partition: &C::Partition, weight: Weight) -> &mut Window<EntryOf<Req, S>> {
        let (rules, queue) = (&self.rules, &self.queue);
        let share = |of: &C::Partition| queue.share(rules.kind(of), rules.flow(of));
        let (owner, is_overflow) = self.windows.open(
            rules.detached(partition),
            |partition| rules.partition_limit(partition),
            |partition| Window::new(rules.window(partition)).with_share(share(partition)),
        );
        if is_overflow {
            catch_panic(|| rules.overflowed(partition, weight.entries));
            // It leaves by itself, so it counts as a whole batch.
            let kind = rules.kind(&owner);
            let scale = |of| Scale::of(&rules.window(of));
            let amount = |of| scale(of).amount(weight).of_flow(share(of).flow);
            self.queue.enqueued(kind, amount(&owner));
            self.queue
                .dequeued(rules.kind(partition), amount(partition));
        }
        let window = self.windows.window_mut(&owner);
        window.expect("it was just opened")
    }

    /// The permit is granted: seals the window at this last moment, and sends the batch.
    fn seal_and_send(&mut self, partition: &C::Partition, closed_by: ClosedBy) {
        // Entries that have arrived by now still catch this batch.
        self.take_arrivals();
        let now = now();
        let window = self.windows.window_mut(partition);
        let window = window.expect("a window that is due is kept until it is sealed");
        self.after_busy = window.cut_short().is_some();
        self.served[usize::from(window.share().flow)] = Some(now);
        let waited = window.waits();
        let kind = self.rules.kind(partition);
        let estimate = window.in_flight.estimate(now);
        let rules = &self.rules;
        let mut sealed = std::mem::take(&mut self.sealed);
        window.bound_by(|entry| {
            (
                rules.max_entries(&entry.request),
                rules.max_bytes(&entry.request),
            )
        });
        window.seal_into(
            &mut sealed,
            now,
            &estimate,
            |entry| match entry.reply.has_left() {
                true => Caller::Left,
                false => Caller::Waiting,
            },
            |entry| rules.keys(&entry.request),
        );
        self.queue.dequeued(kind, waited - window.waits());
        self.queue.sealed(kind, &sealed);
        self.windows.taken();
        self.merging.leaves(sealed.entries.len());

        let arrivals: Vec<Instant> = sealed.entries.iter().map(|held| held.arrived).collect();
        let mut weights = Vec::new();
        if sealed.count as usize != sealed.entries.len() {
            weights.extend(sealed.entries.iter().map(|held| held.weight.entries));
        }
        let sealing = Sealing {
            now,
            entries: sealed.count,
            bytes: sealed.bytes,
            closed_by,
            arrivals: &arrivals,
            cancelled: sealed.cancelled.len(),
            expired: sealed.expired.len(),
        };
        catch_panic(|| self.rules.sealed(partition, &sealing));
        // These lists do not keep their memory: after a stall they may hold all that waited.
        drop(std::mem::take(&mut sealed.cancelled));
        // A caller whose own timer has not fired yet is told here.
        for entry in std::mem::take(&mut sealed.expired) {
            entry.reply.send(Err(BatchError::DeadlineExceeded));
        }
        let doomed = std::mem::take(&mut sealed.doomed);
        catch_panic(|| shed_doomed(&*self.rules, &self.queue, partition, doomed));
        if sealed.entries.is_empty() {
            // No entry is left to send. A fresh clone holds no permit, so taking one gives
            // the granted permit back, unsampled.
            self.below = self.below.clone();
            self.sealed = sealed;
            return;
        }
        let given_up = self.rules.timeout(partition);
        let mut given_up = given_up.map(|timeout| after(now, timeout));
        if self.keeps_deadlines {
            let deadlines = sealed.entries.iter().map(|held| held.deadline);
            given_up = given_up.and_then(|at| deadlines.fold(Some(at), Option::max));
        }
        let (mut batch, replies) = unzip(&mut sealed, closed_by);
        batch.deadline = earlier(batch.deadline, given_up);
        batch.backlog = self.queue.backlog();
        let refused = self.queue.has_refused();
        batch.refused = self.refusals.leaves(refused, self.upstream.in_flight);
        let in_flight = InFlightBatch {
            partition: partition.clone(),
            asked: self.asked(&arrivals, now),
            sent: now,
            handed_over: batch.handed_over.clone(),
            entries: batch.entries,
            deadline: batch.deadline,
            arrivals,
            weights,
            replies,
        };
        self.sealed = sealed;
        self.send(batch, in_flight);
    }

    /// When a batch began to wait for its permit: since then some window has been due without
    /// a break, but it is not before the batch's own first entry arrived.
    fn asked(&self, arrivals: &[Instant], now: Instant) -> Instant {
        let oldest = arrivals.first().copied().unwrap_or(now);
        self.due_since
            .map_or(now, |since| since.max(oldest).min(now))
    }

    /// Hands the batch to the service below.
    fn send(
        &mut self,
        batch: Batch<Req>,
        in_flight: InFlightBatch<C::Partition, PartOf<S, Req>, S::Error>,
    ) {
        self.upstream.last_sent = Some(in_flight.sent);
        self.upstream.in_flight += 1;
        self.queue.batch_left();
        if let Some(window) = self.windows.window_mut(&in_flight.partition) {
            window.in_flight.send(in_flight.sent);
        }
        let report = Report {
            to: self.report.clone(),
            queue: Arc::clone(&self.queue),
            partition: in_flight.partition.clone(),
            sent: in_flight.sent,
            rtt: None,
        };
        let Some(answer) = catch_panic(|| self.below.call(batch)) else {
            // Its callers are told that the batch was lost. The panic may have left the
            // service in any state, so a fresh clone takes the next batch.
            self.below = self.below.clone();
            return;
        };
        tokio::spawn(in_flight.complete::<Req, C, S::Response>(
            answer,
            Arc::clone(&self.rules),
            report,
        ));
    }

    fn finish(&mut self, finished: &Finished<C::Partition>) {
        self.upstream.in_flight -= 1;
        self.queue.batch_ended();
        self.pace.finished(now(), finished.sent);
        self.upstream.spacing = self.pace.spacing();
        let window = self.windows.window_mut(&finished.partition);
        let known = window.map(|window| window.in_flight.end(finished.rtt));
        if let Some(rtt) = finished.rtt {
            let kind = self.rules.kind(&finished.partition);
            // The window may have been empty, and collected since.
            let (mean, latest) = known.unwrap_or((rtt, rtt));
            self.queue.learn(kind, mean, latest);
        }
    }

    /// The service below is broken for good (in tower an error of `poll_ready` is final), or has
    /// panicked, so everyone who waits is told at once.
    fn fail(&mut self, error: &BatchError<S::Error>) {
        // It may stand in the line for permits, with others behind it. A fresh clone does not.
        self.below = self.below.clone();
        for (partition, window) in self.windows.iter_mut() {
            self.queue
                .dequeued(self.rules.kind(partition), window.waits());
            let told = |entry: EntryOf<Req, S>| _ = entry.reply.send(Err(error.clone()));
            window.clear().for_each(told);
        }
        self.windows.taken();
    }
}

/// Runs `call`; returns `None` if it panicked. Whatever the panic left half done is
/// dropped, or belongs to the user's own code.
fn catch_panic<T>(call: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(call)).ok()
}

/// Polls once, registers no waker, and leaves the task's budget alone: with none left a channel
/// would seem empty.
fn poll_now<T>(poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
    pin!(unconstrained(poll_fn(poll))).poll(&mut Context::from_waker(Waker::noop()))
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => pending().await,
    }
}
