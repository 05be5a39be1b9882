//! One call on a connection: its request on the way out, its reply on the way back.
//!
//! The body of a unary call is there when its headers are, and leaves together with
//! them. Any other body is passed on by a task of its own, message by message, so that
//! neither direction waits for the other.
//!
//! A request ends with its last message, and trailers behind it are dropped: gRPC has
//! none there, and a server may answer one caller's trailers by closing the connection,
//! which others share.

use std::{
    error::Error,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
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

/// What went wrong with a body that is being passed on.
pub(super) type BodyError = Box<dyn Error + Send + Sync>;

/// As much of a request's body as had come when the call was to be sent.
pub(crate) struct RequestBody<B> {
    first: Option<Bytes>,
    /// Came after `first`, and goes before `rest`.
    second: Option<Bytes>,
    /// What is still to come.
    pub(super) rest: Option<Box<Replayable<B>>>,
    whole: bool,
    /// The rest while a task passes it on.
    lent: Option<Lent<B>>,
}

/// The means to get the rest of a body back from its task.
struct Lent<B> {
    recording: Arc<Recording>,
    ask: oneshot::Sender<oneshot::Sender<Box<Replayable<B>>>>,
}

impl<B> RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
{
    /// Takes what has come already, without waiting for more.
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

    /// An empty frame counts if nothing else comes. gRPC ends a call without messages with one,
    /// and servers in Go wait for it, for ever if the call's head ends the call instead.
    fn keep(&mut self, bytes: Bytes) {
        match &self.first {
            Some(_) if bytes.is_empty() => {}
            Some(first) if !first.is_empty() => self.second = Some(bytes),
            _ => self.first = Some(bytes),
        }
    }
}

impl<B> RequestBody<B> {
    /// A complete body of these bytes.
    pub(crate) fn whole(bytes: Bytes) -> Self {
        Self {
            first: Some(bytes),
            second: None,
            rest: None,
            whole: true,
            lent: None,
        }
    }

    /// Whether the request has no body at all.
    pub(super) fn is_empty(&self) -> bool {
        self.whole && self.first.is_none()
    }

    /// Whether the whole body is still here, so that it can be sent a second time:
    /// either all of it has come, or nobody has begun to pass on the rest.
    pub(super) fn is_here(&self) -> bool {
        self.whole || self.rest.is_some()
    }

    /// Takes the body back from the task that passes it on, whose [`Pump`] has been dropped.
    /// Afterwards it is here, unless more has been sent than could be kept.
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
    /// Writes the body. What is still to come is passed on by a task, which ends when
    /// the returned [`Pump`] is dropped.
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

/// A request's body on its way. Dropping this ends the upstream's stream.
pub(super) type Pump = oneshot::Sender<()>;

/// An upload whose caller has left. Dropping it resets its stream with the caller's reason.
struct Left(SendStream<Bytes>, Reason);

impl Drop for Left {
    fn drop(&mut self) {
        self.0.send_reset(self.1);
    }
}

/// Passes the body on, and ends it as its caller did. Returns the stream if the caller leaves.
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
    // An error here means that the upstream has ended the call: nothing more needs to
    // be sent, and the reply tells why.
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

/// What a body yields next, if it has not ended: a frame, or the reason why its caller
/// left.
type Step = Option<Result<Frame<Bytes>, Reason>>;

/// The other side has ended the stream.
struct Ended;

/// The next part of the body, or why its caller left. Fails if the upstream resets the
/// stream first.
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

/// Writes only as the upstream's window opens, so that no more is buffered than has
/// come.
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

/// The reason to reset a call with whose caller left: the caller's own if it gave one,
/// else CANCEL.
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

/// A reply's body as it comes: small frames joined, trailers last.
///
/// If it is dropped before its end, the upstream's stream is reset.
#[derive(Debug)]
pub struct ReplyBody {
    inbox: Inbox,
    carried: CallGuard,
    pub(crate) origin: Origin,
    /// Its first data will show that the endpoint serves: it is no page of a proxy.
    is_news: bool,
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
            is_news: is_answer,
            _pump: pump,
        }
    }

    pub(crate) const fn connection(&self) -> &Arc<ConnectionState> {
        &self.carried.connection
    }

    /// Takes in what the upstream sends while nobody reads it.
    pub(crate) fn park(&mut self, cx: &mut Context<'_>) {
        self.inbox.park(cx, &self.carried.connection.unread);
    }

    /// The status of a reply that broke off. If the upstream reset the stream on purpose,
    /// its error is kept as the status' source, so that a server can pass the same reset
    /// on.
    fn broken(&self, error: h2::Error) -> Status {
        let upstream = &self.origin.picked.pool.target.name;
        let mut status = CallError::of(upstream, &error, &self.carried.connection).status;
        // Envoy breaks replies off with NO_ERROR, which some clients take for a good end. So
        // callers get the status instead.
        let is_error = error.reason() != Some(Reason::NO_ERROR);
        if error.is_reset() && error.is_remote() && is_error {
            status.set_source(Arc::new(error));
        }
        status
    }

    fn checked(&mut self, frame: Frame<Bytes>) -> Result<Frame<Bytes>, Status> {
        if let Some(trailers) = frame.trailers_ref() {
            if let Some(error) =
                CallError::malformed(&self.origin.picked.pool.target.name, trailers)
            {
                return Err(error.status);
            }
            self.origin.picked.learn_from(StatusCode::OK, trailers);
        } else if std::mem::take(&mut self.is_news) {
            // Its trailers say so too, but a stream may go on for days before they come.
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
