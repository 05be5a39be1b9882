//! Holds batched calls while the upstream cannot be reached, if the policy says so.
//!
//! They wait in front of the windows, with a place in the queue's bytes. So no batch holds a permit
//! through an outage, and the limit does not take the outage for latency.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ferry_layers::batch::BatchError;
use ferry_policy::{Method, Policy};
use futures_util::future::{BoxFuture, Either, FutureExt as _};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::barrier::BarrierWait;
use crate::{
    call::{Call, Origin, Submit, origin},
    upstream::RemoteClient,
};

/// How long calls wait, and for whom.
#[derive(Debug)]
pub struct Waiting {
    upstream: RemoteClient,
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

impl Submit for WaitForReady {
    type Answer = Either<<BarrierWait as Submit>::Answer, BoxFuture<'static, Outcome>>;

    fn submit(&self, call: Call) -> Self::Answer {
        let Some(waiting) = self.waiting.clone() else {
            return Either::Left(self.below.submit(call));
        };
        let below = self.below.clone();
        // At once, so that calls keep their order.
        let first = (waiting.upstream.is_connected()).then(|| below.submit(call.clone()));
        Either::Right(async move { waiting.answer(&below, call, first).await }.boxed())
    }
}

impl Waiting {
    /// How the calls of `methods` wait for `upstream`. The default `max_wait` is for a queue that
    /// moves, and would end the wait of a caller who has time for a restart.
    pub fn new(upstream: RemoteClient, policy: &Policy, methods: &[&Method]) -> Self {
        let written = &policy.extensions().with_max_wait;
        let max_wait = |m: &&Method| written.contains(&m.path).then_some(m.queue.max_wait);
        Self {
            upstream,
            timeout: policy.batch_timeout,
            max_wait: methods.iter().map(max_wait).collect(),
        }
    }

    async fn answer(
        &self,
        below: &BarrierWait,
        call: Call,
        mut attempt: Option<<BarrierWait as Submit>::Answer>,
    ) -> Outcome {
        let arrived = Instant::now();
        let deadline = call
            .deadline
            .map_or(arrived + self.timeout, Instant::from_std);
        let shed_at = self.max_wait[call.method].map(|wait| arrived + wait);
        let until = shed_at.map_or(deadline, |at| at.min(deadline));
        loop {
            let has_failed = attempt.is_some();
            if let Some(attempt) = attempt {
                match attempt.await {
                    Err(error) if self.was_not_sent(&error) => {}
                    outcome => return outcome,
                }
            }
            let place = below.reserve(&call)?;
            match timeout_at(until, self.upstream.until_connected(has_failed)).await {
                Ok(()) => drop(place),
                Err(_) if until < deadline => return Err(place.shed()),
                Err(_) if call.deadline.is_some() => return Err(BatchError::DeadlineExceeded),
                Err(_) => {
                    let why = self.upstream.unreachable().unwrap_or_default();
                    let why = format!("no connection within upstream.batch_timeout: {why}");
                    return Err(BatchError::Upstream(Status::unavailable(why)));
                }
            }
            attempt = Some(below.submit(call.clone()));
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
