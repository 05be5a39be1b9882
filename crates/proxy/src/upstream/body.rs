//! The bodies of a call to the upstream: [`RequestBody`], which `client.rs` sends, and
//! [`ReplyBody`], which it returns.
//!
//! A request body that has arrived completely, as that of a unary call usually has, is written
//! together with the headers. Any other body is forwarded frame by frame by a task of its own, the
//! *pump*, so that neither direction waits for the other.
//!
//! A request's trailers are dropped. gRPC defines none, and a server may react to one caller's
//! trailers by closing the connection, which other callers share.

use std::{
    error::Error,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use ferry_wire::frame::HEADER;
use h2::{Reason, RecvStream, SendStream};
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::oneshot;
use tonic::Status;

use super::origin::Origin;
use super::{
    late_end::read_late_end,
    replay::{Recording, Replayable},
};
use crate::{
    http2::Inbox,
    upstream::pool::{Backpressure, CallError, CallGuard, ConnectionState, HealthSignal},
};

/// An error from reading a body that is being forwarded.
pub(super) type BodyError = Box<dyn Error + Send + Sync>;

/// A request's body: up to two frames that had arrived when the call was to be sent, and the rest.
pub(crate) struct RequestBody<B> {
    first: Option<Bytes>,
    /// The frame between `first` and `rest`.
    second: Option<Bytes>,
    /// The part of the body that has not been read yet. `None` if there is none, or while the pump
    /// has it.
    pub(super) rest: Option<Box<Replayable<B>>>,
    /// Whether `first` and `second` hold the entire body.
    whole: bool,
    /// Set while the pump has the rest of the body.
    lent: Option<Lent<B>>,
}

/// The handles for getting the rest of a body back from the pump.
struct Lent<B> {
    recording: Arc<Recording>,
    ask: oneshot::Sender<oneshot::Sender<Box<Replayable<B>>>>,
}

impl<B> RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
{
    /// Takes up to two frames that `body` already has, without waiting for more.
    pub(super) async fn of(mut body: B) -> Result<Self, B::Error> {
        let mut taken = Self {
            first: None,
            second: None,
            rest: None,
            whole: true,
            lent: None,
        };
        loop {
            if body.is_end_stream() {
                return Ok(taken);
            }
            if taken.second.is_some() {
                break;
            }
            let frame = poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_frame(cx))).await;
            match frame {
                Poll::Pending => break,
                Poll::Ready(None) => return Ok(taken),
                Poll::Ready(Some(frame)) => match frame?.into_data() {
                    Ok(bytes) => taken.keep(bytes),
                    Err(_trailers) => return Ok(taken),
                },
            }
        }
        taken.rest = Some(Box::new(Replayable::new(body)));
        taken.whole = false;
        Ok(taken)
    }

    /// Stores a frame. An empty frame is kept only if there is no other. A gRPC client ends a call
    /// without messages with an empty DATA frame, and Go servers wait for it forever if the HEADERS
    /// frame ends the stream instead.
    fn keep(&mut self, bytes: Bytes) {
        match &self.first {
            Some(_) if bytes.is_empty() => {}
            Some(first) if !first.is_empty() => self.second = Some(bytes),
            _ => self.first = Some(bytes),
        }
    }
}

impl<B> RequestBody<B> {
    /// Creates a complete body from `bytes`.
    pub(crate) fn whole(bytes: Bytes) -> Self {
        Self {
            first: Some(bytes),
            second: None,
            rest: None,
            whole: true,
            lent: None,
        }
    }

    /// Returns whether the request has no body, not even an empty frame.
    pub(super) fn is_empty(&self) -> bool {
        self.whole && self.first.is_none()
    }

    /// Returns whether the body can be sent from its start: either it was complete from the outset,
    /// or its rest is held here. That rest has then not been sent yet, or has been rewound.
    pub(super) fn can_send_from_start(&self) -> bool {
        self.whole || self.rest.is_some()
    }

    /// Returns whether a whole gRPC message may have been sent. A server runs no unary call without
    /// one. Call this after [`Self::take_back`].
    pub(super) fn may_have_sent_message(&self) -> bool {
        if !self.can_send_from_start() {
            return true;
        }
        let rewound = self.rest.iter().flat_map(|rest| rest.rewound());
        let frames = self.first.iter().chain(&self.second).chain(rewound);
        let sent: usize = frames.clone().map(Bytes::len).sum();
        let length = frames
            .flatten()
            .skip(1)
            .take(HEADER - 1)
            .fold(0, |length, byte| length << 8 | usize::from(*byte));
        sent >= HEADER + length
    }

    /// Takes the rest of the body back from the pump, and rewinds it for a retry. The [`Pump`] must
    /// have been dropped. Afterwards `can_send_from_start` returns true, unless more was sent than could be
    /// recorded.
    pub(super) async fn take_back(&mut self) {
        let Some(Lent { recording, ask }) = self.lent.take() else {
            return;
        };
        let (back, comes) = oneshot::channel();
        let _ = ask.send(back);
        self.rest = comes
            .await
            .ok()
            .and_then(|mut rest| rest.rewind(&recording).then_some(rest));
    }
}

impl<B> RequestBody<B>
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BodyError>,
{
    /// Writes the body to `to`. If the body is incomplete, spawns a pump, which stops forwarding
    /// when the returned [`Pump`] is dropped.
    pub(super) fn send(
        &mut self,
        mut to: SendStream<Bytes>,
        connection: &Arc<ConnectionState>,
    ) -> Result<Option<Pump>, h2::Error> {
        let early = [self.first.clone(), self.second.clone()];
        if let Some(mut rest) = self.rest.take() {
            let connection = Arc::clone(connection);
            let (alive, dropped) = oneshot::channel();
            let (ask, asked) = oneshot::channel();
            let recording = rest.record();
            self.lent = Some(Lent { recording, ask });
            tokio::spawn(async move {
                let body = &mut rest;
                let pass_on = async move {
                    if let Some(left) = pump(early, body, to, &connection.backpressure).await {
                        connection.resets.reset(left);
                    }
                };
                tokio::select! {
                    () = pass_on => {}
                    _ = dropped => {}
                }
                match asked.await {
                    Ok(back) => drop(back.send(rest)),
                    Err(_) => read_late_end(rest).await,
                }
            });
            return Ok(Some(alive));
        }
        let mut early = early.into_iter().flatten().peekable();
        while let Some(bytes) = early.next() {
            let end = early.peek().is_none();
            to.send_data(bytes, end)?;
        }
        Ok(None)
    }
}

/// A handle that keeps the pump forwarding. Dropping it makes the pump drop the upstream's stream.
pub(super) type Pump = oneshot::Sender<()>;

/// The upstream stream of an upload whose caller has left. Dropping it resets the stream with the
/// caller's reason.
struct Left(SendStream<Bytes>, Reason);

impl Drop for Left {
    fn drop(&mut self) {
        self.0.send_reset(self.1);
    }
}

/// Forwards the `early` frames, and then `body` to its end. If the caller leaves first, returns the
/// stream, which still has to be reset.
async fn pump<B>(
    early: [Option<Bytes>; 2],
    body: &mut B,
    mut to: SendStream<Bytes>,
    backpressure: &Backpressure,
) -> Option<Left>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BodyError>,
{
    // An error here means that the upstream has ended the call. Nothing more needs to be sent, and
    // the response reports why.
    for bytes in early.into_iter().flatten() {
        write(&mut to, bytes, false, backpressure).await.ok()?;
    }
    loop {
        let frame = next(body, &mut to).await.ok()?;
        let (bytes, is_last) = match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(bytes))) => (bytes, body.is_end_stream()),
            // The end of the body, or trailers.
            Some(Ok(Err(_))) | None => (Bytes::new(), true),
            Some(Err(reason)) => return Some(Left(to, reason)),
        };
        write(&mut to, bytes, is_last, backpressure).await.ok()?;
        if is_last {
            return None;
        }
    }
}

/// The next item of a body: a frame, the reason why its caller left, or `None` at the end.
type Step = Option<Result<Frame<Bytes>, Reason>>;

/// The error that the upstream has ended the stream.
struct Ended;

/// Waits for the next item of `body`. Fails if the upstream resets the stream first.
async fn next<B>(body: &mut B, to: &mut SendStream<Bytes>) -> Result<Step, Ended>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BodyError>,
{
    poll_fn(|cx| {
        if to.poll_reset(cx).is_ready() {
            return Poll::Ready(Err(Ended));
        }
        let left = |error: B::Error| reason_of(&*error.into());
        let frame = Pin::new(&mut *body).poll_frame(cx);
        frame.map(|frame| Ok(frame.map(|frame| frame.map_err(left))))
    })
    .await
}

/// Writes `bytes` as fast as the upstream's flow-control window allows. The pump reads nothing more
/// meanwhile, so data does not pile up in h2's send buffer.
async fn write(
    to: &mut SendStream<Bytes>,
    mut bytes: Bytes,
    is_last: bool,
    backpressure: &Backpressure,
) -> Result<(), Ended> {
    if is_last && bytes.is_empty() {
        return to.send_data(bytes, true).map_err(|_| Ended);
    }
    while !bytes.is_empty() {
        to.reserve_capacity(bytes.len());
        let room = backpressure.during(|cx| to.poll_capacity(cx)).await;
        let Some(Ok(room)) = room else {
            return Err(Ended);
        };
        let part = bytes.split_to(room.min(bytes.len()));
        to.send_data(part, is_last && bytes.is_empty())
            .map_err(|_| Ended)?;
    }
    Ok(())
}

/// Returns the reason with which to reset the upstream's stream after the caller's body failed with
/// `error`. This is the caller's own HTTP/2 error code, or CANCEL if it gave none or NO_ERROR.
fn reason_of(error: &(dyn Error + 'static)) -> Reason {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let said = error.downcast_ref().and_then(h2::Error::reason);
        if let Some(reason) = said.filter(|reason| *reason != Reason::NO_ERROR) {
            return reason;
        }
        cause = error.source();
    }
    Reason::CANCEL
}

/// The body of an upstream's response. It yields data as it arrives, with small frames joined, and
/// then the trailers.
///
/// Dropping it before its end resets the upstream's stream.
#[derive(Debug)]
pub struct ReplyBody {
    inbox: Inbox,
    carried: CallGuard,
    pub(crate) origin: Origin,
    /// Whether the first frame, if it has data, should be reported as proof that the endpoint is
    /// serving. Set only for a successful HTTP status, since any other body may be a proxy's error
    /// page.
    reports_serving: bool,
    _pump: Option<Pump>,
}

impl ReplyBody {
    pub(super) fn new(
        stream: RecvStream,
        is_answer: bool,
        (origin, carried): (Origin, CallGuard),
        pump: Option<Pump>,
    ) -> Self {
        let mut inbox = Inbox::new(stream);
        inbox.fill(&mut Context::from_waker(Waker::noop()));
        Self {
            inbox,
            carried,
            origin,
            reports_serving: is_answer,
            _pump: pump,
        }
    }

    pub(crate) const fn connection(&self) -> &Arc<ConnectionState> {
        &self.carried.connection
    }

    /// Buffers the data that the upstream sends while the client is not reading.
    pub(crate) fn park(&mut self, cx: &mut Context<'_>) {
        self.inbox.park(cx, &self.carried.connection.unread);
    }

    /// Returns the status for a response that failed midway. If the upstream reset the stream with
    /// an error code, the h2 error becomes the status's source, so that the server side can send
    /// the caller the same reset.
    fn broken(&self, error: h2::Error) -> Status {
        let upstream = &self.origin.picked.pool.target.name;
        let mut status = CallError::of(upstream, &error, &self.carried.connection).status;
        // Envoy aborts responses with NO_ERROR, which some clients mistake for success. Do not
        // forward such a reset, so that the caller gets the status instead.
        let is_error = error.reason() != Some(Reason::NO_ERROR);
        if error.is_reset() && error.is_remote() && is_error {
            status.set_source(Arc::new(error));
        }
        status
    }

    /// Updates the endpoint's health from `frame`, and returns the frame. Fails on malformed
    /// trailers.
    fn checked(&mut self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, Status> {
        if let Some(trailers) = frame.trailers_ref() {
            if let Some(error) =
                CallError::malformed(&self.origin.picked.pool.target.name, trailers)
            {
                return Err(error.status);
            }
            self.origin.picked.learn_from(StatusCode::OK, trailers);
        } else if std::mem::take(&mut self.reports_serving) {
            // Do not wait for the trailers to report health: a stream may run for days.
            if frame.data_ref().is_some_and(|part| !part.is_empty()) {
                self.origin.picked.pool.report(HealthSignal::Serving);
            }
        }
        Ok(frame)
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.inbox.fill(cx);
        Poll::Ready(ready!(self.inbox.pop()).map(|frame| match frame {
            Ok(frame) => self.checked(frame),
            Err(error) => Err(self.broken(error)),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.inbox.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}
