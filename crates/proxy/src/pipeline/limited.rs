//! The queue and the limit for calls that are forwarded as they came.
//!
//! A ticket waits in the call's place, as a batch of one. When it leaves, the caller's own task
//! forwards the call, so that streaming, cancellation and metadata work as for any forwarded call.

use std::{
    num::NonZeroU32,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use ferry_layers::{
    batch::{
        Answer, Batch, BatchError, BatchLayer, Batcher, Coalesce, Queue, QueueSettings, Weight,
        WindowSettings,
    },
    limit::LimitLayer,
    lock::lock,
};
use ferry_policy::{Limited, Policy};
use prometheus::{IntCounter, IntCounterVec};
use tokio::sync::oneshot;
use tonic::{Code, Status};
use tower::ServiceBuilder;

use crate::call::ByStatus;

/// The calls of the methods that a policy lists under `limited`.
#[derive(Clone, Debug)]
pub struct LimitedCalls {
    methods: Arc<Methods>,
    tickets: Batcher<Ticket, Methods, (), Status>,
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

#[derive(Debug)]
struct Ticket {
    method: usize,
    flow: u8,
    bytes: usize,
    deadline: Option<Instant>,
    /// Gives the caller its turn, and with it the way to report the upstream's status.
    turn: Mutex<Option<oneshot::Sender<oneshot::Sender<Code>>>>,
}

/// A call's permit. Dropping it returns the permit, and the limit learns nothing.
pub(crate) struct Turn {
    status: oneshot::Sender<Code>,
    _waits: Answer<(), Status>,
}

impl Turn {
    /// The upstream's answer has begun, with this status if it has one.
    pub(crate) fn answered(self, code: Option<Code>) {
        _ = self.status.send(code.unwrap_or(Code::Ok));
    }
}

impl LimitedCalls {
    /// Puts the `limited` methods of `policy` behind `limit`, in the same `queue` as batched calls.
    /// `None` if there are none.
    pub fn new(
        policy: &Policy,
        limit: &LimitLayer<ByStatus>,
        queue: &Arc<Queue>,
        counter: &IntCounterVec,
    ) -> Option<Self> {
        let limited = &policy.extensions().limited;
        limited.first()?;
        let counted = limited.iter().map(|method| {
            let of = |outcome| counter.with_label_values(&[&method.path[1..], outcome]);
            let counts = Counts {
                sent: of("sent"),
                shed: of("shed"),
                expired: of("expired"),
                left: of("left"),
                passed: of("passed"),
            };
            (method.clone(), counts)
        });
        let methods = Arc::new(Methods(counted.collect()));
        let priorities = limited.iter().map(|method| method.priority).collect();
        let batch = BatchLayer::new(Arc::clone(&methods)).beside(queue);
        let timeout = policy.batch_timeout;
        let tickets = ServiceBuilder::new()
            .layer(batch.with_priorities(priorities))
            .layer(limit.clone())
            .service_fn(move |batch| hold_permit(&batch, timeout));
        Some(Self { methods, tickets })
    }

    /// The index of the method with this path, if it is limited.
    pub(crate) fn method(&self, path: &str) -> Option<usize> {
        let mut methods = self.methods.0.iter();
        methods.position(|(method, _)| method.path == path)
    }

    /// Counts a call that is forwarded without waiting.
    pub(crate) fn on_passed(&self, method: usize) {
        self.methods.0[method].1.passed.inc();
    }

    /// Waits until a call of this `method`, which holds `bytes` in memory, may be sent.
    pub(crate) fn turn(
        &self,
        (method, flow): (usize, u8),
        bytes: usize,
        deadline: Option<Instant>,
    ) -> impl Future<Output = Result<Turn, BatchError<Status>>> + Send + use<> {
        let (turn, granted) = oneshot::channel();
        let mut waits = self.tickets.submit(Ticket {
            method,
            flow,
            bytes,
            deadline,
            turn: Mutex::new(Some(turn)),
        });
        let methods = Arc::clone(&self.methods);
        async move {
            let counts = &methods.0[method].1;
            let mut count = CountOnDrop(&counts.left);
            let status = tokio::select! {
                biased;
                ended = &mut waits => Err(ended.err().unwrap_or(BatchError::Unanswered)),
                Ok(status) = granted => Ok(status),
            };
            count.0 = match &status {
                Ok(_) => &counts.sent,
                Err(BatchError::DeadlineExceeded) => &counts.expired,
                Err(_) => &counts.shed,
            };
            status.map(|status| Turn {
                status,
                _waits: waits,
            })
        }
    }
}

struct CountOnDrop<'a>(&'a IntCounter);

impl Drop for CountOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inc();
    }
}

/// Gives the ticket's caller its turn, and ends when the call is answered. After `timeout` it ends
/// anyway, and the call goes on without a permit.
fn hold_permit(
    batch: &Batch<Ticket>,
    timeout: Duration,
) -> impl Future<Output = Result<Vec<()>, Status>> + use<> {
    let (status, answered) = oneshot::channel();
    if let Some(turn) = lock(&batch.requests[0].turn).take() {
        _ = turn.send(status);
    }
    let deadline = batch.deadline;
    async move {
        let code = match tokio::time::timeout(timeout, answered).await {
            Ok(Ok(code)) => code,
            Ok(Err(_)) if deadline.is_none_or(|at| ferry_layers::clock::now() < at) => {
                Code::Cancelled
            }
            _ => Code::DeadlineExceeded,
        };
        match code {
            Code::Cancelled
            | Code::DeadlineExceeded
            | Code::ResourceExhausted
            | Code::Unavailable => Err(Status::new(code, "")),
            // NOT_FOUND and its like measure the work as well as OK does.
            _ => Ok(vec![()]),
        }
    }
}

impl Coalesce<Ticket> for Methods {
    /// The method and the flow.
    type Partition = (usize, u8);

    fn partition(&self, ticket: &Ticket) -> (usize, u8) {
        (ticket.method, ticket.flow)
    }

    fn kinds(&self) -> Vec<String> {
        let name = |(method, _): &(Limited, _)| format!("{} unbatched", method.path);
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
