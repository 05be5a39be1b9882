//! Holds batched calls while the upstream cannot be reached, if the policy says so.
//!
//! They wait in front of the windows, with a place in the queue's bytes. So no batch holds a permit
//! through an outage, and the limit does not take the outage for latency.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ferry_layers::{
    batch::{BatchError, Reservation},
    wire::{Plan, Scan},
};
use ferry_policy::{Method, Policy};
use futures_util::future::{BoxFuture, Either, FutureExt as _};
use http::uri::Authority;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{barrier::BarrierWait, partition::CallRules};
use crate::{
    call::{Call, Identity, Origin, Submit, origin},
    telemetry::CallRecord,
    upstream::RemoteClient,
};

/// How long calls wait, and for whom.
#[derive(Debug)]
pub struct Waiting {
    upstream: RemoteClient,
    below: BarrierWait,
    plans: Vec<Arc<Plan>>,
    /// For callers without a deadline.
    timeout: Duration,
    /// For each method, `queue.max_wait` if the policy has it.
    max_wait: Vec<Option<Duration>>,
}

/// Submits a call again for as long as it could not be sent.
#[derive(Debug)]
pub struct WaitForReady {
    /// The next stage.
    pub below: BarrierWait,
    /// `None` if calls fail at once.
    pub waiting: Option<Arc<Waiting>>,
}

type Outcome = Result<Bytes, BatchError<Status>>;

/// What it takes to submit a call again, in half the size of a copy.
struct Unscanned {
    method: usize,
    message: Bytes,
    identity: Option<Arc<Identity>>,
    authority: Option<Authority>,
    deadline: Option<std::time::Instant>,
    record: Option<Arc<CallRecord>>,
    is_unrecorded: bool,
    arrived: Instant,
}

impl Unscanned {
    fn of(call: &Call) -> Self {
        Self {
            method: call.method,
            message: call.piece.message().clone(),
            identity: call.identity.clone(),
            authority: call.authority.clone(),
            deadline: call.deadline,
            record: call.record.clone(),
            is_unrecorded: call.is_unrecorded,
            arrived: Instant::now(),
        }
    }

    fn scan(&self, plans: &[Arc<Plan>]) -> Result<Call, BatchError<Status>> {
        let Ok(Scan::Merge(piece)) = plans[self.method].scan(&self.message) else {
            let why = "the call can no longer join a batch, and was not sent; retry it";
            return Err(BatchError::Own(Status::unavailable(why)));
        };
        Ok(Call {
            method: self.method,
            group: 0,
            piece,
            identity: self.identity.clone(),
            authority: self.authority.clone(),
            deadline: self.deadline,
            record: self.record.clone(),
            is_unrecorded: self.is_unrecorded,
            barrier_guard: None,
        })
    }
}

impl Submit for WaitForReady {
    type Answer = Either<<BarrierWait as Submit>::Answer, BoxFuture<'static, Outcome>>;

    fn submit(&self, call: Call) -> Self::Answer {
        let Some(waiting) = self.waiting.clone() else {
            return Either::Left(self.below.submit(call));
        };
        let kept = Unscanned::of(&call);
        // At once, so that calls keep their order.
        let mut attempt = (waiting.upstream.is_connected()).then(|| self.below.submit(call));
        let attempts = async move {
            loop {
                if let Some(attempt) = &mut attempt {
                    match attempt.await {
                        Err(error) if waiting.was_not_sent(&error) => {}
                        outcome => return outcome,
                    }
                }
                let has_failed = attempt.take().is_some();
                // Boxed, so that only calls in an outage pay for its size.
                Box::pin(waiting.until_connected(&kept, has_failed)).await?;
                attempt = Some(waiting.below.submit(kept.scan(&waiting.plans)?));
            }
        };
        Either::Right(attempts.boxed())
    }
}

impl Waiting {
    /// How the calls of `methods` wait for `upstream`. The default `max_wait` is for a queue that
    /// moves, and would end the wait of a caller who has time for a restart.
    pub fn new(
        upstream: RemoteClient,
        below: BarrierWait,
        policy: &Policy,
        methods: &[&Method],
    ) -> Self {
        let written = &policy.extensions().with_max_wait;
        let max_wait = |m: &&Method| written.contains(&m.path).then_some(m.queue.max_wait);
        Self {
            upstream,
            below,
            plans: methods.iter().map(|it| Arc::clone(&it.plan)).collect(),
            timeout: policy.batch_timeout,
            max_wait: methods.iter().map(max_wait).collect(),
        }
    }

    fn reserve(
        &self,
        call: &Unscanned,
    ) -> Result<Reservation<Call, CallRules>, BatchError<Status>> {
        self.below.reserve(&call.scan(&self.plans)?)
    }

    async fn until_connected(
        &self,
        call: &Unscanned,
        has_failed: bool,
    ) -> Result<(), BatchError<Status>> {
        let deadline = call
            .deadline
            .map_or(call.arrived + self.timeout, Instant::from_std);
        let shed_at = self.max_wait[call.method].map(|wait| call.arrived + wait);
        let until = shed_at.map_or(deadline, |at| at.min(deadline));
        let place = self.reserve(call)?;
        match timeout_at(until, self.upstream.until_connected(has_failed)).await {
            Ok(()) => Ok(()),
            Err(_) if until < deadline => Err(place.shed()),
            Err(_) if call.deadline.is_some() => Err(BatchError::DeadlineExceeded),
            Err(_) => {
                let why = self.upstream.unreachable().unwrap_or_default();
                let why = format!("no connection within upstream.batch_timeout: {why}");
                Err(BatchError::Upstream(Status::unavailable(why)))
            }
        }
    }

    /// Whether a call has failed only because there was no connection.
    fn was_not_sent(&self, error: &BatchError<Status>) -> bool {
        match error {
            BatchError::Upstream(status) => matches!(origin(status), Some(Origin::Unreachable)),
            BatchError::Shed { .. } => !self.upstream.is_connected(),
            _ => false,
        }
    }
}
