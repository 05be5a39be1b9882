//! A node's own listener: each call is sent as it comes, as a batch of its own.
//!
//! There is no window and no limit. Clients that call the Raft group without a sidecar come
//! here, and this is what ferry is measured against.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use ferry_layers::{
    batch::{Answering, Batch, BatchError, Callers, ClosedBy, HandedOver, Split as _},
    clock::now,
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

/// Sends each call to the upstream by itself.
#[derive(Clone, Debug)]
pub struct Direct {
    /// The upstream.
    pub upstream: Batches,
    /// How long a call may take, unless its own deadline is earlier.
    pub timeout: Duration,
    /// Where the calls of each method are counted.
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
            // Otherwise it would be written all the same, and its caller told that it was late.
            return Box::pin(ready(Err(BatchError::DeadlineExceeded)));
        }
        let metrics = Arc::clone(&self.metrics[call.method]);
        let (entries, handed_over) = (call.piece.entries(), HandedOver::default());
        let answer = self.upstream.clone().oneshot(Batch {
            entries,
            bytes: call.piece.merged_len(),
            closed_by: ClosedBy::Full,
            deadline: Some(deadline.into_std()),
            backlog: 0,
            refused: false,
            patience: None,
            handed_over: handed_over.clone(),
            trace: None,
            callers: Callers::default(),
            requests: Arc::new(vec![call]),
        });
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
            // The dispatcher counts errors by kind, too, when it tells callers of them.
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

/// The one caller's part of the answer.
fn part(answer: Result<Result<BatchReply, Status>, Elapsed>) -> Result<Bytes, BatchError<Status>> {
    let reply = answer.map_err(|_| BatchError::TimedOut)?;
    let mut parts = reply.map_err(BatchError::Upstream)?.split(1)?;
    parts.next().unwrap_or(Err(BatchError::Unanswered))
}

/// Counts the call as abandoned if its answer is no longer awaited.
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
