//! The layer that notes in each call's `CallRecord` when its batch was sent and answered. It also
//! creates the batch's span, and holds the calls' barrier guards until the answer.
//!
//! It sits directly below the windows, so it sees one request and one answer per batch, as the
//! callers do, however often the batch is resent. Only calls that have a record are linked to the
//! batch's trace. While no call has one, the layer skips the search for records.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use ferry_layers::{
    batch::{Batch, BatchError},
    internal::{HandedOver, now},
    limit::LimitView,
};
use http::HeaderValue;
use pin_project_lite::pin_project;
use tonic::Status;
use tower::{Layer, Service};

use crate::{
    call::{Call, CallRecord, CallRecords, has_upstream_text, own_metadata::request_id_shape},
    telemetry::{BatchSpan, Sent, Traces},
};

/// Wraps a service in [`RecordCalls`], which records when batches are sent and answered.
#[derive(Clone, Debug)]
pub struct RecordCallsLayer {
    records: CallRecords,
    limit: LimitView,
    traces: Option<Arc<Traces>>,
    /// The paths of the methods, in the policy's order.
    methods: Arc<[String]>,
}

impl RecordCallsLayer {
    /// Creates a layer for the calls of all dispatchers that share `records`.
    ///
    /// `limit` is the limit that the batches wait for. If `traces` is set, batches get spans.
    /// `methods` are the paths of the policy's methods, in the policy's order.
    #[must_use]
    pub fn new(
        records: CallRecords,
        limit: LimitView,
        traces: Option<Arc<Traces>>,
        methods: Arc<[String]>,
    ) -> Self {
        Self {
            records,
            limit,
            traces,
            methods,
        }
    }
}

impl<S> Layer<S> for RecordCallsLayer {
    type Service = RecordCalls<S>;

    fn layer(&self, below: S) -> RecordCalls<S> {
        RecordCalls {
            below,
            layer: self.clone(),
        }
    }
}

/// The service of [`RecordCallsLayer`].
#[derive(Clone, Debug)]
pub struct RecordCalls<S> {
    below: S,
    layer: RecordCallsLayer,
}

impl<S: Service<Batch<Call>, Error = Status>> Service<Batch<Call>> for RecordCalls<S> {
    type Response = S::Response;
    type Error = Status;
    type Future = RecordedAnswer<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        self.below.poll_ready(cx)
    }

    fn call(&mut self, mut batch: Batch<Call>) -> Self::Future {
        let record = self.layer.begin(&mut batch);
        let holds_barrier = batch
            .requests
            .iter()
            .any(|call| call.barrier_guard.is_some());
        RecordedAnswer {
            _barrier_guards: holds_barrier.then(|| Arc::clone(&batch.requests)),
            answer: self.below.call(batch),
            record,
        }
    }
}

impl RecordCallsLayer {
    fn begin(&self, batch: &mut Batch<Call>) -> Option<Pending> {
        let mut records = Vec::new();
        if self.records.any() {
            records.extend(batch.requests.iter().filter_map(|call| call.record.clone()));
        }
        if records.is_empty() && self.traces.is_none() {
            return None;
        }
        let sent = || Sent {
            at: now(),
            entries: batch.entries,
            closed_by: batch.closed_by,
            limit: self.limit.limit(),
            in_flight: self.limit.in_flight(),
        };
        let span = self.traces.as_ref().and_then(|traces| {
            let callers: Vec<_> = records.iter().filter_map(|record| record.trace()).collect();
            let method = batch.requests[0].method;
            let method = self.methods.get(method).map_or("", String::as_str);
            traces.begin(method, &callers, sent)
        });
        if records.is_empty() && span.is_none() {
            return None;
        }
        let sent = sent();
        let id = fastrand::u64(..);
        let shape = Arc::new(request_id_shape(&batch.requests));
        for record in &records {
            record.on_sent(sent);
            record.set_batch_id(&shape, id);
        }
        batch.trace = span.as_ref().map(BatchSpan::context);
        Some(Pending {
            at: sent.at,
            handed_over: batch.handed_over.clone(),
            records,
            span,
        })
    }
}

/// Answers the calls of `batch` from index `first` on with `parts`, without waiting for the rest of
/// the batch. Updates their records first, since the callers may read them at once.
pub(super) fn answer_early(
    batch: &Batch<Call>,
    first: usize,
    parts: &[Result<Bytes, BatchError<Status>>],
) {
    let answered = batch.requests.iter().skip(first).take(parts.len());
    for record in answered.filter_map(|call| call.record.as_ref()) {
        if let Some(sent) = record.sent() {
            record.on_answered(now().saturating_duration_since(sent.at));
        }
    }
    batch.callers.answer_from(first, parts);
}

/// Returns the `traceparent` header for `batch`: that of the batch's span, if it has one.
///
/// If the batch has no span and its oldest call is not sampled, the header has random ids and the
/// sampled flag cleared. Without a header, the upstream would start its own trace, which
/// OpenTelemetry records by default.
pub(super) fn traceparent(batch: &Batch<Call>) -> Option<HeaderValue> {
    let text = match batch.trace {
        Some(span) => span.to_string(),
        None if batch.requests[0].is_unrecorded => {
            let (trace, span) = (fastrand::u128(1..), fastrand::u64(1..));
            format!("00-{trace:032x}-{span:016x}-00")
        }
        None => return None,
    };
    Some(HeaderValue::try_from(text).expect("digits and dashes"))
}

/// The records and the span to update when the batch is answered.
struct Pending {
    at: Instant,
    handed_over: HandedOver,
    records: Vec<Arc<CallRecord>>,
    span: Option<BatchSpan>,
}

impl Pending {
    fn answered(self, failed: Option<&Status>) {
        let took = now().saturating_duration_since(self.at);
        self.records
            .iter()
            .for_each(|record| record.on_answered(took));
        if let Some(span) = self.span {
            let handed_over = self.handed_over.at();
            // The upstream's text may quote a request or a token.
            let withheld = failed
                .filter(|status| has_upstream_text(status))
                .map(|status| Status::new(status.code(), status.code().description()));
            span.end(
                withheld.as_ref().or(failed),
                handed_over.map(|at| at.saturating_duration_since(self.at)),
            );
        }
    }
}

pin_project! {
    /// The future of [`RecordCalls`]. It updates the calls' records and ends the span when the
    /// batch is answered.
    pub struct RecordedAnswer<F> {
        #[pin]
        answer: F,
        record: Option<Pending>,
        // Keeps the calls' barrier guards alive, so that calls behind a barrier wait until the
        // batch is answered.
        _barrier_guards: Option<Arc<Vec<Call>>>,
    }
}

impl<F, R> Future for RecordedAnswer<F>
where
    F: Future<Output = Result<R, Status>>,
{
    type Output = Result<R, Status>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = ready!(this.answer.poll(cx));
        if let Some(pending) = this.record.take() {
            pending.answered(answer.as_ref().err());
        }
        Poll::Ready(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use ferry_layers::limit::{LimitLayer, LimitSettings};
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;
    use tower::{ServiceExt as _, service_fn};

    use super::{super::retry::tests::batch, *};
    use crate::call::{BarrierRule, Barriers};

    #[tokio::test]
    async fn who_waits_for_a_batchs_calls_waits_until_it_is_answered() {
        let barriers = Barriers::default();
        let set = BarrierRule::new("/s.S/Set", true, ["/s.S/Delete"]);
        let delete = BarrierRule::new("/s.S/Delete", true, ["/s.S/Set"]);
        let mut batch = batch(&["client".to_owned()]);
        let mut call = batch.requests[0].clone();
        (call.barrier_guard, _) = barriers.enter(&set, &[1]);
        batch.requests = Arc::new(vec![call]);
        let (_, before) = barriers.enter(&delete, &[1]);
        let mut waits = Box::pin(async move { { before }.wait(None).await });

        // Acts like an upstream client, which drops the batch once it has been sent.
        let (answer, answered) = oneshot::channel();
        let answered = Mutex::new(Some(answered));
        let below = service_fn(move |batch: Batch<Call>| {
            drop(batch);
            let answered = answered.lock().expect("no holder panics").take();
            async move {
                answered
                    .expect("it is called once")
                    .await
                    .map_err(|_| Status::ok(""))
            }
        });
        let limit = LimitLayer::new(LimitSettings::default()).view();
        let record = RecordCallsLayer::new(CallRecords::default(), limit, None, Arc::default());
        let record = record.layer(below);
        let mut sent = Box::pin(record.oneshot(batch));
        assert!((&mut sent).now_or_never().is_none());
        assert!((&mut waits).now_or_never().is_none(), "it is not answered");
        answer.send(()).expect("it is awaited");
        assert!(sent.await.is_ok());
        waits.await;
    }
}
