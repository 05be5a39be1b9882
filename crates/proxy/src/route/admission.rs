//! The limit for calls outside a batch.
//!
//! A call takes a free permit at once if nobody waits. Otherwise a call of a limited method queues
//! a ticket, which waits in its place as a batch of one, and a call of a batched method goes to its
//! window. That keeps the fair shares, and lets the worker notice when calls merge again.
//! Distinct calls of an equal read queue tickets too, since each would need a window of its own.

use std::{
    future::poll_fn,
    num::NonZeroU32,
    sync::{Arc, Mutex},
    task::Poll,
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{
        Batch, BatchError, BatchLayer, Batcher, Coalesce, Queue, QueueSettings, Skip, Waiter,
        Weight, WindowSettings,
    },
    clock::now,
    limit::{Forwarded, LimitLayer, Load, PartitionId, Patience},
    lock::lock,
    wire::Piece,
};
use ferry_policy::{Limited, Routes};
use futures_util::FutureExt as _;
use prometheus::{IntCounter, IntCounterVec};
use tokio::{sync::oneshot, time::timeout_at};
use tonic::{Code, Status};
use tower::ServiceBuilder;

use super::{
    caller::Caller,
    turn::{End, Grant, Holder, Turn},
};
use crate::{call::ByStatus, pipeline::Partition, upstream::RemoteClient};

/// The limit and the queue of one upstream.
#[derive(Clone, Debug)]
pub struct Admission {
    limit: LimitLayer<ByStatus>,
    /// The queue of the batched calls, whose counts the tickets share.
    queue: Arc<Queue>,
    methods: Arc<Methods>,
    tickets: Batcher<Ticket, Methods, (), Status>,
    /// How long a call may hold its permit.
    timeout: Duration,
    /// A call with a later deadline holds it until then.
    holds_until_deadline: bool,
    counts_forwarded: bool,
}

#[derive(Debug)]
struct Methods(Vec<(Limited, Counts)>);

#[derive(Debug)]
struct Counts {
    sent: IntCounter,
    shed: IntCounter,
    expired: IntCounter,
    left: IntCounter,
    passed: IntCounter,
}

/// Stands in the queue for a call of a limited method.
#[derive(Debug)]
pub(crate) struct Ticket {
    method: usize,
    flow: u8,
    /// What the call holds in memory.
    bytes: usize,
    deadline: Option<Instant>,
    /// Gives the caller its turn, and with it the way to report the upstream's status.
    turn: Mutex<Option<oneshot::Sender<Grant>>>,
}

impl Ticket {
    pub(super) fn new(
        method: usize,
        (flow, bytes): (u8, usize),
        deadline: Option<Instant>,
    ) -> Self {
        Self {
            method,
            flow,
            bytes,
            deadline,
            turn: Mutex::default(),
        }
    }
}

/// A call that may skip its window.
#[allow(clippy::large_enum_variant)] // It is matched at once, and never stored.
pub(crate) enum Skipping {
    Now(Turn),
    WithoutPermit(Skip),
}

/// A call as the limit sees it: its entries, its deadline and its partition.
struct Lone(u32, Option<Instant>, PartitionId);

impl Admission {
    /// Puts single calls behind `limit`, in the same `queue` as batched ones. `counter` counts those
    /// of the limited methods among `routes`.
    pub fn new(
        routes: &Routes,
        (limit, queue): (&LimitLayer<ByStatus>, &Arc<Queue>),
        timeout: Duration,
        counter: &IntCounterVec,
    ) -> Self {
        let limited = routes
            .iter()
            .flat_map(|(_, spec)| spec.admit.iter().chain(&spec.distinct).cloned());
        let counted = limited.map(|method| {
            let of = |outcome| counter.with_label_values(&[&method.path[1..], outcome]);
            let counts = Counts {
                sent: of("sent"),
                shed: of("shed"),
                expired: of("expired"),
                left: of("left"),
                passed: of("passed"),
            };
            (method, counts)
        });
        let methods = Arc::new(Methods(counted.collect()));
        let kinds = methods.0.iter().map(|(method, _)| method.kind);
        let tickets = ServiceBuilder::new()
            .layer(
                BatchLayer::new(Arc::clone(&methods))
                    .beside(queue)
                    .with_kinds(kinds),
            )
            .layer(limit.clone())
            .service_fn(|batch| hold_permit(&batch));
        Self {
            limit: limit.clone(),
            queue: Arc::clone(queue),
            methods,
            tickets,
            timeout,
            holds_until_deadline: false,
            counts_forwarded: false,
        }
    }

    /// Sets whether a slow call keeps its permit beyond the timeout, until its deadline.
    #[must_use]
    pub fn holding_until_deadline(self, holds_until_deadline: bool) -> Self {
        Self {
            holds_until_deadline,
            ..self
        }
    }

    /// Sets whether the limit hears of the calls that take no permit.
    #[must_use]
    pub fn counting_forwarded(self, counts_forwarded: bool) -> Self {
        Self {
            counts_forwarded,
            ..self
        }
    }

    /// Reports a call that leaves now without a permit, if the limit needs to know.
    pub(super) fn on_forwarded(&self) -> Option<Forwarded> {
        self.counts_forwarded.then(|| self.limit.forwarded())
    }

    /// The place of the method with this path among the limited ones, or among the equal reads.
    pub(super) fn place_of(&self, path: &str, merges_equal: bool) -> Option<usize> {
        self.methods
            .0
            .iter()
            .position(|(method, _)| method.path == path && method.kind.merges_equal == merges_equal)
    }

    /// Whether the calls of this batched `method` find no company in the windows.
    pub(crate) fn is_futile(&self, method: usize) -> bool {
        self.queue.is_futile(method)
    }

    /// Counts a call of a limited method that takes no permit.
    pub(super) fn on_passed(&self, method: usize) {
        self.methods.0[method].1.passed.inc();
    }

    /// Lets a call of a batched `method` skip its window, unless it has company.
    pub(super) fn skip(
        &self,
        method: usize,
        (piece, caller): &(Piece, Caller),
        deadline: Option<Instant>,
    ) -> Option<Skipping> {
        let (identity, host) = (caller.identity.as_deref(), caller.authority.clone());
        let partition = Partition::of(method, 0, identity, host, piece.partition().clone());
        let id = self.queue.partition_id(method, &partition);
        let skip = self.queue.skip(method, id)?;
        let turn = self.take_free(&Lone(piece.entries(), deadline, id), &self.queue, method);
        Some(match turn {
            Some(turn) => Skipping::Now(turn.holding(skip)),
            None => Skipping::WithoutPermit(skip),
        })
    }

    /// A permit for a call of a limited method, if one is free and nobody waits.
    pub(super) fn take_for(&self, ticket: &Ticket) -> Option<Turn> {
        let partition = self.methods.partition(ticket);
        let id = self.tickets.queue().partition_id(ticket.method, &partition);
        self.take_free(
            &Lone(1, ticket.deadline, id),
            self.tickets.queue(),
            ticket.method,
        )
        .inspect(|_| self.methods.0[ticket.method].1.sent.inc())
    }

    /// `method` is the call's index in `queue`.
    fn take_free(&self, call: &Lone, queue: &Queue, method: usize) -> Option<Turn> {
        (self.queue.entries() == 0).then_some(())?;
        let holder = Holder::Own(self.limit.try_unmerged(call)?);
        let waiter = call.1.is_none().then(|| queue.waiter(method, now()));
        Some(self.turn(holder, waiter, call.1))
    }

    fn turn(&self, holder: Holder, waiter: Option<Waiter>, deadline: Option<Instant>) -> Turn {
        let mut timeout = self.timeout;
        if self.holds_until_deadline
            && let Some(deadline) = deadline
        {
            timeout = timeout.max(deadline.saturating_duration_since(now()));
        }
        Turn::new(holder, waiter, deadline, timeout)
    }

    /// Queues `ticket` until its call may be sent, also through outages of an `awaited` upstream.
    pub(super) async fn wait(
        &self,
        ticket: &Ticket,
        awaited: Option<&RemoteClient>,
    ) -> Result<Turn, BatchError<Status>> {
        let counts = &self.methods.0[ticket.method].1;
        let mut count = CountOnDrop(&counts.left);
        let is_down = |client: &RemoteClient| !client.is_connected();
        let turn = loop {
            // Boxed, so that only calls in an outage pay for its size.
            if let Some(client) = awaited.filter(|it| is_down(it))
                && let Err(error) = Box::pin(self.until_connected(ticket, client)).await
            {
                break Err(error);
            }
            match self.submit(ticket).await {
                Ok(_) | Err(BatchError::Shed { .. }) if awaited.is_some_and(is_down) => {}
                turn => {
                    break turn.map(|(holder, waiter)| self.turn(holder, waiter, ticket.deadline));
                }
            }
        };
        count.0 = match &turn {
            Ok(_) => &counts.sent,
            Err(BatchError::DeadlineExceeded) => &counts.expired,
            Err(_) => &counts.shed,
        };
        turn
    }

    /// Meanwhile the call keeps only its place in the queue's bytes.
    async fn until_connected(
        &self,
        ticket: &Ticket,
        client: &RemoteClient,
    ) -> Result<(), BatchError<Status>> {
        let _place = self.tickets.reserve(ticket)?;
        match ticket.deadline {
            Some(at) => timeout_at(at.into(), client.until_connected(false))
                .await
                .map_err(|_| BatchError::DeadlineExceeded)?,
            None => client.until_connected(false).await,
        }
        Ok(())
    }

    fn submit(
        &self,
        ticket: &Ticket,
    ) -> impl Future<Output = Result<(Holder, Option<Waiter>), BatchError<Status>>> {
        let (turn, granted) = oneshot::channel();
        let turn = Mutex::new(Some(turn));
        let mut waits = Some(self.tickets.submit(Ticket { turn, ..*ticket }));
        let mut granted = granted.fuse();
        // By hand, since every waiting call pays for the size of this future.
        poll_fn(move |cx| {
            let mut answer = waits.take().expect("it has not ended");
            if let Poll::Ready(ended) = answer.poll_unpin(cx) {
                return Poll::Ready(Err(ended.err().unwrap_or(BatchError::Unanswered)));
            }
            if let Poll::Ready(Ok(grant)) = granted.poll_unpin(cx) {
                let waiter = answer.take_waiter();
                return Poll::Ready(Ok((Holder::Ticket(grant, Box::new(answer)), waiter)));
            }
            waits = Some(answer);
            Poll::Pending
        })
    }
}

struct CountOnDrop<'a>(&'a IntCounter);

impl Drop for CountOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inc();
    }
}

/// Gives the ticket's caller its turn, and ends when that is over.
fn hold_permit(batch: &Batch<Ticket>) -> impl Future<Output = Result<Vec<()>, Status>> + use<> {
    let (end, answered) = oneshot::channel();
    if let Some(turn) = lock(&batch.requests[0].turn).take() {
        _ = turn.send(Grant {
            end,
            shortcut_below: batch.handed_over.shortcut_below(),
        });
    }
    let handed_over = batch.handed_over.clone();
    async move {
        let end = answered.await.unwrap_or(End::Status(Code::Cancelled));
        if matches!(end, End::Hung) {
            handed_over.on_hung();
        }
        end.result().map(|()| vec![()])
    }
}

impl Load for Lone {
    fn entries(&self) -> u32 {
        self.0
    }

    fn partition_id(&self) -> Option<PartitionId> {
        Some(self.2)
    }

    fn patience(&self) -> Option<Patience> {
        self.1.map(|until| Patience {
            since: now(),
            until,
        })
    }
}

impl Coalesce<Ticket> for Methods {
    /// The method and the flow.
    type Partition = (usize, u8);

    fn partition(&self, ticket: &Ticket) -> (usize, u8) {
        (ticket.method, ticket.flow)
    }

    fn kinds(&self) -> Vec<String> {
        let name = |(method, _): &(Limited, _)| {
            // Under one name, tickets and batches share their limit and their queue's bound.
            let suffix = if method.kind.merges_equal {
                ""
            } else {
                crate::telemetry::UNBATCHED_SUFFIX
            };
            [&method.path, suffix].concat()
        };
        self.0.iter().map(name).collect()
    }

    fn kind(&self, &(method, _): &(usize, u8)) -> usize {
        method
    }

    fn flow(&self, &(_, flow): &(usize, u8)) -> u8 {
        flow
    }

    fn weight(&self, ticket: &Ticket) -> Weight {
        Weight {
            entries: 1,
            overhead: 0,
            bytes: ticket.bytes,
        }
    }

    fn deadline(&self, ticket: &Ticket) -> Option<Instant> {
        ticket.deadline
    }

    fn window(&self, _: &(usize, u8)) -> WindowSettings {
        WindowSettings {
            max_entries: NonZeroU32::MIN,
            ..WindowSettings::default()
        }
    }

    fn queue(&self, &(method, _): &(usize, u8)) -> QueueSettings {
        self.0[method].0.queue
    }
}
