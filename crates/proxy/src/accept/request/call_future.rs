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
    time::Instant,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response, request::Parts};
use http_body_util::Full;
use pin_project_lite::pin_project;

use super::{
    dispatch::{Dispatcher, Verdict, origin_of},
    inspect,
    limited::Held,
    read_body::{BodyReader, ReadError},
    response::{self, ResponseBody},
};
use crate::{
    call::{Origin, Submit},
    clients::ClientConnection,
    telemetry::{AccessLine, CallRecord},
};

/// A call as it came, and its deadline.
type Kept = (Request<Full<Bytes>>, Option<Instant>);

/// Why a call is forwarded after its batch: the reply did not answer it.
const UNANSWERED: &str = "unanswered";

pin_project! {
    /// One call on its way. Dropping it means that its caller has left.
    pub struct CallFuture<S: Submit> {
        dispatcher: Option<Arc<Dispatcher<S>>>,
        from: Arc<ClientConnection>,
        // Boxed: few calls have such a line, and every call pays for the size of this field.
        access: Option<Box<AccessLine>>,
        #[pin]
        step: Step<S::Answer>,
    }
}

pin_project! {
    #[project = StepProjection]
    pub(super) enum Step<A> {
        Validating {
            validator: usize,
            deadline: Option<Instant>,
            call: Option<(Parts, BodyReader)>,
        },
        Reading {
            method: usize,
            deadline: Option<Instant>,
            call: Option<(Parts, BodyReader)>,
        },
        Waiting {
            method: usize,
            entries: u32,
            record: Option<Arc<CallRecord>>,
            kept: Option<Box<Kept>>,
            #[pin]
            answer: A,
        },
        Holding { call: Option<Box<Held>> },
        Forwarding { response: BoxFuture<'static, Response<ResponseBody>> },
        Refused { response: Option<Response<ResponseBody>> },
    }
}

impl<S: Submit> CallFuture<S> {
    #[inline]
    pub(super) fn new(
        dispatcher: Arc<Dispatcher<S>>,
        from: Arc<ClientConnection>,
        access: Option<Box<AccessLine>>,
        step: Step<S::Answer>,
    ) -> Self {
        Self {
            dispatcher: Some(dispatcher),
            from,
            access,
            step,
        }
    }
}

impl<S: Submit> Future for CallFuture<S> {
    type Output = Response<ResponseBody>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            let response = match this.step.as_mut().project() {
                StepProjection::Waiting {
                    method,
                    entries,
                    record,
                    kept,
                    answer,
                } => {
                    let outcome = ready!(answer.poll(cx));
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let origin = outcome.as_ref().err().and_then(origin_of);
                    if let Some(kept) = kept.take_if(|_| matches!(origin, Some(Origin::SendAlone)))
                    {
                        let metrics = &dispatcher.methods[*method].metrics;
                        metrics.on_alone(UNANSWERED, *entries);
                        let (request, deadline) = *kept;
                        let next = dispatcher.forward_whole(
                            request,
                            deadline,
                            Some(UNANSWERED),
                            this.from,
                        );
                        this.step.set(next);
                        continue;
                    }
                    dispatcher.reply(*method, *entries, record.as_deref(), outcome, this.from)
                }
                StepProjection::Reading {
                    method,
                    deadline,
                    call,
                } => {
                    let (head, reading) = call.as_mut().expect("a body is read to its end once");
                    let whole = ready!(reading.poll_whole(cx, &head.headers));
                    let (parts, reading) = call.take().expect("it was there just now");
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let rules = &dispatcher.methods[*method];
                    if matches!(whole, Err(ReadError::TooLarge(_)))
                        && rules.plan.rules().forwards_oversized
                    {
                        rules.metrics.on_alone(inspect::TOO_LARGE, 1);
                        let request = Request::from_parts(parts, reading.into_body());
                        let reason = Some(inspect::TOO_LARGE);
                        let next = dispatcher.forward(request, *deadline, reason, this.from);
                        this.step.set(next);
                        continue;
                    }
                    let access = this.access.as_deref();
                    let budget = reading.budget();
                    let verdict =
                        dispatcher.inspect(*method, &parts, *deadline, access, budget, whole);
                    if let (Some(line), Verdict::Batch(call, _)) = (&mut *this.access, &verdict)
                        && let Some(record) = &call.record
                    {
                        line.on_batch(Arc::clone(record));
                    }
                    let next = dispatcher.next(*method, parts, *deadline, verdict, this.from);
                    this.step.set(next);
                    continue;
                }
                StepProjection::Validating {
                    validator,
                    deadline,
                    call,
                } => {
                    let (head, reading) = call.as_mut().expect("a body is read to its end once");
                    let whole = ready!(reading.poll_whole(cx, &head.headers));
                    let call = call.take().expect("it was there just now");
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let next = dispatcher.validate(*validator, call, *deadline, whole);
                    this.step.set(next);
                    continue;
                }
                StepProjection::Holding { call } => {
                    let held = call.as_mut().expect("a body is read to its end once");
                    let whole = match held.reading.poll_whole(cx, &held.head.headers) {
                        Poll::Ready(whole) => Some(whole),
                        Poll::Pending => ready!(held.patience.poll_unpin(cx).map(|()| None)),
                    };
                    let held = call.take().expect("it was there just now");
                    let dispatcher = this.dispatcher.as_ref().expect("it has not been forwarded");
                    let next = dispatcher.release(*held, whole, this.from);
                    this.step.set(next);
                    continue;
                }
                StepProjection::Forwarding { response } => {
                    *this.dispatcher = None; // the answer may begin long after the next reload
                    ready!(response.poll_unpin(cx))
                }
                StepProjection::Refused { response } => {
                    response.take().expect("a call is answered once")
                }
            };
            let response = response::count_unread(response, this.from);
            return Poll::Ready(response::logged(this.access.take(), response));
        }
    }
}
