//! Sends each call at once as a batch of its own, with no window and no limit.
//!
//! A store node's own listener uses this, for clients that call the Raft group without a sidecar.
//! It is the baseline against which ferry is measured.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError, Split as _},
    internal::{Answering, ClosedBy, now},
};
use futures_util::future::BoxFuture;
use tokio::time::error::Elapsed;
use tonic::Status;
use tower::ServiceExt;

use super::record_failures::failure_of;
use crate::{
    call::{BatchReply, Batches, Call, Submit},
    telemetry::MethodMetrics,
};

/// Sends each call to the upstream as a batch of its own.
#[derive(Clone, Debug)]
pub struct Direct {
    /// The upstream.
    pub upstream: Batches,
    /// How long a call may take, unless its own deadline is earlier.
    pub timeout: Duration,
    /// The metrics of each method, indexed by `Call::method`.
    pub metrics: Arc<[Arc<MethodMetrics>]>,
}

impl Submit for Direct {
    type Answer = BoxFuture<'static, Result<Bytes, BatchError<Status>>>;

    fn submit(&self, call: Call) -> Self::Answer {
        let sent = tokio::time::Instant::now();
        let given_up = sent + self.timeout;
        let deadline = call
            .deadline
            .map_or(given_up, |deadline| given_up.min(deadline.into()));
        if deadline <= sent {
            // Do not send an expired call: it would be applied although its caller gets a timeout.
            return Box::pin(ready(Err(BatchError::DeadlineExceeded)));
        }
        let metrics = Arc::clone(&self.metrics[call.method]);
        let (entries, bytes) = (call.piece.entries(), call.piece.merged_len());
        let mut batch = Batch::from(vec![call]);
        batch.entries = entries;
        batch.bytes = bytes;
        batch.closed_by = ClosedBy::Full;
        batch.deadline = Some(deadline.into_std());
        let handed_over = batch.handed_over.clone();
        let answer = self.upstream.clone().oneshot(batch);
        let mut count = Count {
            metrics,
            has_left: true,
        };
        Box::pin(async move {
            let answer = tokio::time::timeout_at(deadline, answer).await;
            count.has_left = false;
            if let Some(code) = answer.as_ref().ok().and_then(failure_of) {
                count.metrics.on_batch_failed(handed_over.at(), code);
            }
            let part = part(answer);
            let own = matches!(part, Err(BatchError::Own(_)));
            let (sent, now) = (sent.into_std(), now());
            // The dispatcher also counts errors, by kind, when it returns them to the callers.
            count.metrics.on_answered(&Answering {
                now,
                asked: sent,
                sent,
                handed_over: handed_over.at(),
                answered: now,
                arrivals: &[sent],
                entries,
                abandoned: 0,
                ghosts: 0,
                committed: if part.is_ok() { entries } else { 0 },
                own_errors: if own { entries } else { 0 },
            });
            part
        })
    }
}

/// Extracts the only caller's part from `answer`.
fn part(answer: Result<Result<BatchReply, Status>, Elapsed>) -> Result<Bytes, BatchError<Status>> {
    let reply = answer.map_err(|_| BatchError::TimedOut)?;
    let mut parts = reply.map_err(BatchError::Upstream)?.split(1)?;
    parts.next().unwrap_or(Err(BatchError::Unanswered))
}

/// A guard that counts the call as abandoned if its future is dropped before the answer arrives.
struct Count {
    metrics: Arc<MethodMetrics>,
    has_left: bool,
}

impl Drop for Count {
    fn drop(&mut self) {
        if self.has_left {
            self.metrics.on_abandoned();
        }
    }
}
