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
    task::{Context, Poll, Waker, ready},
    time::Instant,
};

use tokio::{sync::mpsc, task::unconstrained};
use tower::Service;

use super::{
    Batch, BatchError, Coalesce, Entry, HandedOver, Held, LatencyEstimate, PartOf, Sealed, Sealing,
    Split, Weight, Window,
    ceiling::Verdicts,
    flows::FLOWS,
    in_flight::{Finished, InFlightBatch, Report, unzip},
    merging::{Merging, NotMerging},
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
use crate::{
    clock::now,
    limit::{
        SharedLimiter,
        ask::{Ask, asking},
        kinds::{CLASSES, Sorting},
    },
};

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
/// A timer that is this late shows that the process did not run. That is no overload, so the
/// entries' waits begin anew.
const FROZEN: std::time::Duration = std::time::Duration::from_millis(200);

/// What the worker knows of one of the limit's classes of calls.
#[derive(Debug, Default)]
struct Class {
    upstream: UpstreamState,
    pace: Pace,
    /// Whether the upstream has shown no queue for it.
    is_open: bool,
    is_rising: bool,
    /// Entries in its windows.
    waiting: u64,
    /// Whether it has had to wait for a permit since it last had no window that was due.
    is_held: bool,
}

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
    /// Buffers for the entries taken, and those sealed, in one go. They are empty in
    /// between, and kept for their memory.
    taken: Vec<SubmittedOf<Req, C, S>>,
    sealed: Sealed<EntryOf<Req, S>>,
    windows: Partitions<C::Partition, EntryOf<Req, S>>,
    finished: mpsc::UnboundedReceiver<Finished<C::Partition>>,
    report: mpsc::UnboundedSender<Finished<C::Partition>>,
    /// The limit below, once it has been asked, and its classes.
    limiter: Option<Arc<SharedLimiter>>,
    sorting: Option<Sorting>,
    classes: [Class; CLASSES],
    draining: bool,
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
            taken: Vec::new(),
            sealed: Sealed::default(),
            windows: Partitions::default(),
            finished,
            report,
            limiter: None,
            sorting: None,
            classes: Default::default(),
            draining: false,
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
        let (queue, mut sleeps) = (Arc::clone(&self.queue), SleepHistory::default());
        let mut timer: Option<Instant> = None;
        loop {
            self.take_arrivals();
            self.take_finished();
            let now = now();
            if timer.is_some_and(|at| now.saturating_duration_since(at) >= FROZEN) {
                self.classes
                    .iter_mut()
                    .for_each(|class| class.pace.waits_for_rise(now));
            }
            let Next {
                mut due,
                ask,
                sleep,
            } = self.next(now);
            timer = sleep.timer;
            let first = due.iter().position(Option::is_some);
            self.due_since = first.map(|_| self.due_since.unwrap_or(now));
            if first.is_none() && std::mem::take(&mut self.awaits_permit) {
                // Nothing is due any more, but we still stand in the line for permits, with
                // others behind us. A fresh clone has no place in that line.
                self.below = self.below.clone();
            }
            if first.is_none() && self.is_done() {
                return;
            }
            if first.is_none() {
                // No window waits for a permit, so what is queued counts as free to leave.
                self.queue.set_spacing(None);
            }
            self.awaits_permit |= first.is_some();
            // Biased: a window that is due leaves before new entries join it. Otherwise
            // steady traffic would postpone it for ever.
            let permit_or_end = poll_fn(|cx| {
                if first.is_some()
                    && let Poll::Ready(ready) = self.poll_permit(ask, &due, cx)
                {
                    return Poll::Ready(Some(ready));
                }
                let finished = ready!(self.finished.poll_recv(cx));
                self.finish(&finished.expect("the worker has a sender"));
                Poll::Ready(None)
            });
            let ready = tokio::select! {
                biased;
                ready = permit_or_end => ready,
                () = queue.wakeup().wait(&mut sleeps, sleep) => None,
                () = sleep_until(sleep.timer) => None,
            };
            self.awaits_permit &= ready.is_none();
            match ready {
                Some(Ok(class)) => {
                    let class = class.or(first).expect("a window is due");
                    let (partition, closed_by) = due[class].take().expect("it has asked");
                    self.seal_and_send(class, &partition, closed_by);
                }
                Some(Err(error)) => self.fail(&error),
                None => {}
            }
        }
    }

    /// Asks the service below for readiness. Returns the permit's class, if a limit granted one.
    fn poll_permit<W>(
        &mut self,
        ask: Ask,
        due: &[Option<W>; CLASSES],
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<usize>, BatchError<S::Error>>> {
        let Some((ready, answer)) = catch_panic(|| asking(ask, || self.below.poll_ready(cx)))
        else {
            return Poll::Ready(Err(BatchError::Unanswered));
        };
        let (limiter, granted) = answer.unzip();
        if limiter.is_some() && std::mem::replace(&mut self.limiter, limiter).is_none() {
            // The windows were looked at without knowing the limit.
            self.look_at_limit(now());
            self.queue.wakeup().wake();
        }
        if ready.is_pending() {
            let asked = self
                .classes
                .iter_mut()
                .zip(due)
                .filter(|(_, due)| due.is_some());
            let spacings = asked.map(|(class, _)| {
                class.is_held = true;
                let spacing = class.pace.spacing_of(class.upstream.in_flight);
                spacing.filter(|_| !class.is_rising)
            });
            self.queue.set_spacing(spacings.max().flatten());
        }
        ready
            .map_ok(|()| granted.flatten())
            .map_err(BatchError::Upstream)
    }

    fn is_done(&self) -> bool {
        self.draining && self.classes.iter().all(|it| it.upstream.in_flight == 0)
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
                self.draining = true;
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
        let (kind, entries) = (window.kind, held.weight.entries);
        window.push(held);
        self.classes[kind.class(self.sorting.as_ref())].waiting += u64::from(entries);
    }

    /// The window for an entry of this `weight` whose partition has none.
    #[cold]
    fn open(&mut self, partition: &C::Partition, weight: Weight) -> &mut Window<EntryOf<Req, S>> {
        let (rules, queue) = (&self.rules, &self.queue);
        let share = |of: &C::Partition| queue.share(rules.kind(of), rules.flow(of));
        let (owner, is_overflow) = self.windows.open(
            rules.detached(partition),
            |partition| rules.partition_limit(partition),
            |partition| {
                let mut window = Window::new(rules.window(partition)).with_share(share(partition));
                window.kind = queue.limit_kind(rules.kind(partition), partition);
                window
            },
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
    fn seal_and_send(&mut self, class: usize, partition: &C::Partition, closed_by: ClosedBy) {
        // Entries that have arrived by now still catch this batch.
        self.take_arrivals();
        self.take_finished();
        let now = now();
        let window = self.windows.window_mut(partition);
        let window = window.expect("a window that is due is kept until it is sealed");
        self.after_busy = window.cut_short().is_some();
        self.served[usize::from(window.share().flow)] = Some(now);
        let waited = window.waits();
        let kind = self.rules.kind(partition);
        let Class {
            waiting,
            is_held,
            is_rising,
            ..
        } = self.classes[class];
        // Nothing is shed while a permit is free, or before the upstream has shown a queue.
        let estimate = match is_held && !is_rising {
            true => window.in_flight.estimate(now),
            false => LatencyEstimate::default(),
        };
        let rules = &self.rules;
        let mut sealed = std::mem::take(&mut self.sealed);
        window.bound_by(|entry| {
            (
                rules.max_entries(&entry.request),
                rules.max_bytes(&entry.request),
            )
        });
        let is_spread = window.size_by(|timeout| {
            let timeout = timeout.into_iter().chain(rules.timeout(partition)).min();
            let limiter = self.limiter.as_ref()?;
            limiter.with_mut(|it| it.select(class, None).batch_size(waiting, timeout))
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
        let gone = waited.entries - if is_spread { 0 } else { window.count() };
        let (backlog, limit_kind) = (waiting.saturating_sub(gone), window.kind);
        self.queue.sealed(kind, &sealed);
        let why_not = match sealed.entries.len() {
            2.. => None,
            _ if self.classes[class].is_open => Some(NotMerging::NoQueue),
            _ if window.full_entries() <= sealed.count => Some(NotMerging::Bounded),
            _ => Some(NotMerging::NoCompany),
        };
        self.queue.note_merging(kind, why_not);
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
        batch.backlog = match self.sorting {
            Some(_) => backlog,
            None => self.queue.backlog(),
        };
        batch.handed_over = HandedOver::of(limit_kind);
        let refused = self.queue.has_refused();
        batch.refused = self
            .refusals
            .leaves(refused, self.classes[class].upstream.in_flight);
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
        self.send(class, batch, in_flight);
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
        class: usize,
        batch: Batch<Req>,
        in_flight: InFlightBatch<C::Partition, PartOf<S, Req>, S::Error>,
    ) {
        let upstream = &mut self.classes[class].upstream;
        upstream.last_sent = Some(in_flight.sent);
        upstream.in_flight += 1;
        self.queue.batch_left();
        if let Some(window) = self.windows.window_mut(&in_flight.partition) {
            window.in_flight.send(in_flight.sent);
        }
        let report = Report {
            to: self.report.clone(),
            queue: Arc::clone(&self.queue),
            partition: in_flight.partition.clone(),
            sent: in_flight.sent,
            class,
            rtt: None,
            verdicts: Verdicts::default(),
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
        let Class { upstream, pace, .. } = &mut self.classes[finished.class];
        upstream.in_flight -= 1;
        self.queue.batch_ended();
        pace.finished(now(), finished.sent);
        upstream.spacing = pace.spacing();
        let window = self.windows.window_mut(&finished.partition);
        let known = window.map(|window| {
            window.ceiling.learn(now(), finished.verdicts);
            window.in_flight.end(finished.rtt)
        });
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
