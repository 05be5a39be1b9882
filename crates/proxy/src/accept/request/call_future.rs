//! The steps of one call, and the future that takes it through them.
//!
//! [`CallFuture`] is a hand-written future because every call pays for its size. An `async fn`
//! with the same steps took 4.7 kB, which was allocated and moved a few times before it first
//! ran, and cost a tenth of all CPU.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use ferry_layers::batch::BatchError;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Response, request::Parts};
use pin_project_lite::pin_project;
use prometheus::HistogramTimer;
use tokio::time::{Sleep, sleep};

use super::{
    call_log::{CallLog, Stage},
    dispatch::Dispatcher,
    kept::Kept,
    read_body::BodyReader,
    response::{self, ResponseBody},
};
use crate::{
    call::{AccessLine, CallRecord, Cause, Failure, Submit},
    clients::ClientConnection,
    memory::Charge,
    route::{
        decide::{Finding, Reason},
        single::Queued,
        table::MethodRoute,
    },
    telemetry::CallCount,
};

/// A request that has not ended after this time may be a stream, whose client waits for a reply
/// before it goes on. It is sent as it is, unless its route needs its message.
const UNARY_WITHIN: Duration = Duration::from_millis(100);

/// A call about which nothing is decided yet. It is boxed, since it is large and passed on often.
pub(super) struct Arrived {
    pub(super) route: Arc<MethodRoute>,
    pub(super) head: Parts,
    pub(super) body: BodyReader,
    /// What it is, unless that depends on its message.
    pub(super) finding: Option<Finding>,
}

pin_project! {
    /// One call on its way. Dropping it means that its caller has left.
    pub struct CallFuture<S: Submit> {
        dispatcher: Option<Arc<Dispatcher<S>>>,
        from: Arc<ClientConnection>,
        // Boxed: few calls have such a line, and every call pays for the size of this field.
        access: Option<Box<AccessLine>>,
        log: Option<Box<CallLog>>,
        count: CallCount,
        #[pin]
        step: Step<S::Answer>,
    }
}

pin_project! {
    #[project = StepProjection]
    pub(super) enum Step<A> {
        Reading {
            call: Option<Box<Arrived>>,
            needs_message: bool,
            patience: Option<Pin<Box<Sleep>>>,
        },
        Waiting {
            method: usize,
            entries: u32,
            record: Option<Arc<CallRecord>>,
            charge: Charge,
            latency: Option<HistogramTimer>,
            // The call as it came, if it is an equal read, whose reply may be a stream or too large to hold.
            kept: Option<Box<Kept>>,
            #[pin]
            answer: A,
        },
        Queued {
            kept: Option<Box<Kept>>,
            // Boxed: only calls of batched methods have one.
            reason: Option<Box<Reason>>,
            charge: Charge,
            admit: Queued,
        },
        Forwarding { response: BoxFuture<'static, Response<ResponseBody>> },
        Refused { response: Option<Box<Response<ResponseBody>>> },
    }
}

impl<A> Step<A> {
    pub(super) const fn reading(call: Box<Arrived>, needs_message: bool) -> Self {
        Self::Reading {
            call: Some(call),
            needs_message,
            patience: None,
        }
    }

    pub(super) fn refused(response: Response<ResponseBody>) -> Self {
        let response = Some(Box::new(response));
        Self::Refused { response }
    }

    #[inline]
    fn report_to(&self, log: Option<&CallLog>) {
        let Some(log) = log else {
            return;
        };
        match self {
            Self::Reading { .. } => log.on_stage(Stage::Request),
            Self::Waiting { .. } => log.on_stage(Stage::Batch),
            Self::Queued { .. } => log.on_stage(Stage::Permit),
            Self::Forwarding { .. } => log.on_stage(Stage::Upstream),
            Self::Refused { .. } => {}
        }
    }
}

impl<S: Submit> CallFuture<S> {
    #[inline]
    pub(super) fn new(
        dispatcher: Arc<Dispatcher<S>>,
        from: Arc<ClientConnection>,
        access: Option<Box<AccessLine>>,
        log: Option<Box<CallLog>>,
        count: CallCount,
        step: Step<S::Answer>,
    ) -> Self {
        step.report_to(log.as_deref());
        Self {
            dispatcher: Some(dispatcher),
            from,
            access,
            log,
            count,
            step,
        }
    }
}

impl<S: Submit> Future for CallFuture<S> {
    type Output = Response<ResponseBody>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let log = this.log.as_deref();
        let _entered = log.map(|log| log.span.enter());
        loop {
            this.step.report_to(log);
            let mut response = match this.step.as_mut().project() {
                StepProjection::Waiting {
                    method,
                    entries,
                    record,
                    latency,
                    kept,
                    answer,
                    ..
                } => {
                    let outcome = ready!(answer.poll(cx));
                    // Refusals are quick, and would hide the latency of an overload.
                    if let Some(timer) = latency.take()
                        && matches!(outcome, Err(BatchError::Shed { .. } | BatchError::Closed))
                    {
                        timer.stop_and_discard();
                    }
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let failure = outcome.as_ref().err().and_then(Failure::of_part);
                    if let Some(cause @ (Cause::Streams | Cause::PassedOn(_))) =
                        failure.and_then(|failure| failure.cause)
                        && let Some(kept) = kept.take()
                    {
                        let step = dispatcher.stream(*kept, cause);
                        this.step.set(step);
                        continue;
                    }
                    dispatcher.reply(*method, *entries, record.as_deref(), outcome, this.from)
                }
                StepProjection::Reading {
                    call,
                    needs_message,
                    patience,
                } => {
                    let Arrived { head, body, .. } =
                        call.as_deref_mut().expect("a body is read once");
                    let read = match body.poll_whole(cx, &head.headers) {
                        Poll::Ready(read) => Some(read),
                        Poll::Pending if *needs_message => return Poll::Pending,
                        Poll::Pending => {
                            let patience =
                                patience.get_or_insert_with(|| Box::pin(sleep(UNARY_WITHIN)));
                            ready!(patience.poll_unpin(cx).map(|()| None))
                        }
                    };
                    let call = call.take().expect("it was there just now");
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    this.step.set(dispatcher.next(call, read, this.access));
                    continue;
                }
                StepProjection::Queued {
                    kept,
                    reason,
                    admit,
                    ..
                } => {
                    let admit = ready!(admit.poll_unpin(cx));
                    let kept = *kept.take().expect("a call is admitted once");
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let step =
                        dispatcher.dequeued(kept, reason.as_deref().copied(), admit, this.from);
                    this.step.set(step);
                    continue;
                }
                StepProjection::Forwarding { response } => {
                    *this.dispatcher = None; // the answer may begin long after the next reload
                    ready!(response.poll_unpin(cx))
                }
                StepProjection::Refused { response } => {
                    *response.take().expect("a call is answered once")
                }
            };
            if let Some(log) = log {
                log.on_answered(response.headers());
            }
            response::count_call(&mut response, std::mem::take(this.count));
            response::count_unread(&mut response, this.from);
            return Poll::Ready(match this.access.take() {
                Some(line) => response::logged(line, response),
                None => response,
            });
        }
    }
}
