//! The layer that records the status code of each failed batch, for `/debug/recent`.
//!
//! This needs a layer of its own: the windows know nothing of gRPC statuses, and in an outage every
//! caller may have left before the status arrives.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use ferry_layers::{
    batch::{Batch, BatchError},
    internal::HandedOver,
};
use pin_project_lite::pin_project;
use tonic::{Code, Status};
use tower::Service;

use crate::{
    call::{BatchReply, Call},
    telemetry::MethodMetrics,
};

/// Passes batches to the inner service, and records the status code of each one that fails.
#[derive(Clone, Debug)]
pub struct RecordFailures<S> {
    below: S,
    metrics: Vec<Arc<MethodMetrics>>,
}

impl<S> RecordFailures<S> {
    /// Wraps `below`. `metrics` has one item for each method, in the policy's order.
    pub const fn new(below: S, metrics: Vec<Arc<MethodMetrics>>) -> Self {
        Self { below, metrics }
    }
}

impl<S> Service<Batch<Call>> for RecordFailures<S>
where
    S: Service<Batch<Call>, Response = BatchReply, Error = Status>,
{
    type Response = BatchReply;
    type Error = Status;
    type Future = WatchedAnswer<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.below.poll_ready(cx)
    }

    fn call(&mut self, batch: Batch<Call>) -> Self::Future {
        WatchedAnswer {
            metrics: Arc::clone(&self.metrics[batch.requests[0].method]),
            handed_over: batch.handed_over.clone(),
            answer: self.below.call(batch),
        }
    }
}

pin_project! {
    /// The future of [`RecordFailures`]. It records the status code if the batch fails.
    pub struct WatchedAnswer<F> {
        metrics: Arc<MethodMetrics>,
        handed_over: HandedOver,
        #[pin]
        answer: F,
    }
}

impl<F: Future<Output = Result<BatchReply, Status>>> Future for WatchedAnswer<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = ready!(this.answer.poll(cx));
        if let Some(code) = failure_of(&answer) {
            this.metrics.on_batch_failed(this.handed_over.at(), code);
        }
        Poll::Ready(answer)
    }
}

/// Returns the code of the first error in `answer`, ignoring errors that concern only one call
/// (`BatchError::Own`).
pub(super) fn failure_of(answer: &Result<BatchReply, Status>) -> Option<Code> {
    match answer {
        Err(status) => Some(status.code()),
        Ok(BatchReply::Same(_)) => None,
        Ok(BatchReply::Each(parts)) => parts.iter().find_map(|part| match part {
            Ok(_) | Err(BatchError::Own(_)) => None,
            Err(BatchError::Upstream(status)) => Some(status.code()),
            Err(BatchError::DeadlineExceeded | BatchError::TimedOut) => {
                Some(Code::DeadlineExceeded)
            }
            Err(BatchError::Unsplittable { .. }) => Some(Code::Internal),
            Err(_) => Some(Code::Unknown),
        }),
    }
}
