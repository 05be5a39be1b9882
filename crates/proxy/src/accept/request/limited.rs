//! A forwarded call of a method under `limited`: read whole, queued, and then passed on.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ferry_layers::{
    batch::BatchError,
    wire::frame::{self, HEADER},
};
use http::{Request, request::Parts};
use http_body_util::Full;
use tokio::time::Sleep;
use tonic::{Code, Status};

use super::{
    call_future::Step,
    caller,
    dispatch::Dispatcher,
    incoming_body::{IncomingBody, yield_if_suspect},
    read_body::{BodyReader, ReadError},
    relayed,
};
use crate::{
    call::Submit,
    clients::{ClientConnection, header_bytes},
    telemetry::{EXPLAIN, explained, outcome_name},
};

/// A larger message is forwarded at once: it is more than gRPC servers accept by default.
const MESSAGE_BYTES: usize = 4 << 20;
/// A request that has not ended after this time may be a stream, whose client waits for a reply
/// before it goes on. It is forwarded as it is.
const UNARY_WITHIN: Duration = Duration::from_millis(100);

/// A call whose body is being read.
pub(super) struct Held {
    pub(super) head: Parts,
    pub(super) reading: BodyReader,
    deadline: Option<Instant>,
    /// Why it is not batched, if its method is.
    alone: Option<&'static str>,
    pub(super) patience: Pin<Box<Sleep>>,
}

impl Held {
    pub(super) fn new(
        request: Request<IncomingBody>,
        deadline: Option<Instant>,
        alone: Option<&'static str>,
    ) -> Self {
        let (head, body) = request.into_parts();
        Self {
            head,
            reading: BodyReader::new(body, HEADER + MESSAGE_BYTES, deadline),
            deadline,
            alone,
            patience: Box::pin(tokio::time::sleep(UNARY_WITHIN)),
        }
    }
}

impl<S: Submit> Dispatcher<S> {
    /// Goes on with a call whose body has been read; `whole` is `None` if it has not ended in time.
    pub(super) fn release(
        &self,
        held: Held,
        whole: Option<Result<Bytes, ReadError>>,
        from: &Arc<ClientConnection>,
    ) -> Step<S::Answer> {
        let (head, deadline, alone) = (held.head, held.deadline, held.alone);
        let body = match whole {
            Some(Ok(whole)) if frame::unary(&whole).is_ok() => {
                let request = Request::from_parts(head, Full::new(whole));
                return self.forward_whole(request, deadline, alone, from);
            }
            Some(Ok(whole)) => held.reading.into_body().put_back(whole),
            None | Some(Err(ReadError::TooLarge(_))) => held.reading.into_body(),
            Some(Err(error)) => return self.refuse(&head, error.status(MESSAGE_BYTES)),
        };
        if let Some((limited, method)) = self.router.limited(head.uri.path()) {
            limited.on_passed(method);
        }
        self.forward(Request::from_parts(head, body), deadline, alone, from)
    }

    /// Forwards a call that has been read: when its turn comes, if its method is limited.
    pub(super) fn forward_whole(
        &self,
        request: Request<Full<Bytes>>,
        deadline: Option<Instant>,
        alone: Option<&'static str>,
        from: &Arc<ClientConnection>,
    ) -> Step<S::Answer> {
        let Some((limited, method)) = self.router.limited(request.uri().path()) else {
            return self.forward(request, deadline, alone, from);
        };
        let (head, body) = request.into_parts();
        let message = usize::try_from(http_body::Body::size_hint(&body).lower());
        let bytes = message.unwrap_or(MESSAGE_BYTES) + header_bytes(&head.headers);
        let turn = limited.turn(
            (method, caller::flow(&self.metadata, &head)),
            bytes,
            deadline,
        );
        let explains = self.wants_explain(&head.headers);
        let forwarded = self.forwarded(Request::from_parts(head, body), deadline, alone, from);
        let (shed, message) = (self.shed, self.metadata.extensions().shed_message.clone());
        let to = Arc::clone(from);
        let response = async move {
            let error = match turn.await {
                Ok(turn) => {
                    let response = forwarded.await;
                    let status = response.headers().get(Status::GRPC_STATUS);
                    turn.answered(status.map(|code| Code::from_bytes(code.as_bytes())));
                    return response;
                }
                Err(error) => error,
            };
            let reason = match &error {
                BatchError::Shed { reason, .. } => Some(reason.name()),
                _ => None,
            };
            let explanation = explains.then(|| explained(outcome_name(&error, false), reason));
            let mut response = relayed::failure(error, (shed, message.as_deref()), None, &to);
            if let Some(explanation) = explanation {
                response.headers_mut().append(EXPLAIN, explanation);
            }
            response
        };
        Step::Forwarding {
            response: yield_if_suspect(from.is_suspect(), response),
        }
    }
}
