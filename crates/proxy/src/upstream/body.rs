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
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use h2::{Reason, SendStream};
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};
use tonic::Status;

use super::{
    late_end::{ReplyStream, read_late_end},
    replay::{Recording, Replayable},
};
use crate::upstream::pool::{CallError, Connection, HealthSignal, PickedEndpoint, Target};

/// Frames smaller than `SMALL` are joined with the next, up to about `JOINED` bytes.
const SMALL: usize = 1 << 10;
const JOINED: usize = 16 << 10;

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
    ///
    /// `sent` is when the call was made: if its caller leaves soon after that, the
    /// reset waits for its turn on `connection`.
    pub(super) fn send(
        &mut self,
        mut to: SendStream<Bytes>,
        sent: Instant,
        connection: &Arc<Connection>,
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
                    let Some((mut to, left)) = pump(early, body, to).await else {
                        return;
                    };
                    if let Some(reset_at) = connection.reset_pacer.reset_at(sent, Instant::now()) {
                        sleep_until(reset_at).await;
                    }
                    to.send_reset(left);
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

/// Passes the body on. If the caller leaves before its end, returns the stream and the
/// reason to reset it with.
async fn pump<B>(
    early: [Option<Bytes>; 2],
    body: &mut B,
    mut to: SendStream<Bytes>,
) -> Option<(SendStream<Bytes>, Reason)>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BodyError>,
{
    for bytes in early.into_iter().flatten() {
        write(&mut to, bytes).await.ok()?;
    }
    let mut ahead = None;
    // An error here means that the upstream has ended the call: nothing more needs to
    // be sent, and the reply tells why.
    loop {
        let frame = match ahead.take() {
            Some(frame) => frame,
            None => next(body, &mut to).await.ok()?,
        };
        match frame.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(mut bytes))) => {
                let mut come = |cx: &mut Context<'_>| {
                    joined(std::mem::take(&mut bytes), || next_bytes(body, cx))
                };
                let (bytes, other) = poll_fn(|cx| Poll::Ready(come(cx))).await;
                ahead = other;
                write(&mut to, bytes).await.ok()?;
            }
            // The end of the body, or trailers.
            Some(Ok(Err(_))) | None => {
                let _ = to.send_data(Bytes::new(), true);
                return None;
            }
            Some(Err(left)) => return Some((to, left)),
        }
    }
}

/// What a body yields next, if it has not ended: a frame, or the reason why its caller
/// left.
type Step = Option<Result<Frame<Bytes>, Reason>>;

/// Polls the body once. `Ok` is more bytes; anything else comes back as `Err`.
fn next_bytes<B>(body: &mut B, cx: &mut Context<'_>) -> Poll<Result<Bytes, Step>>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BodyError>,
{
    let step = ready!(Pin::new(body).poll_frame(cx));
    Poll::Ready(match step.map(|frame| frame.map(Frame::into_data)) {
        Some(Ok(Ok(bytes))) => Ok(bytes),
        Some(Ok(Err(frame))) => Err(Some(Ok(frame))),
        Some(Err(error)) => Err(Some(Err(reason_of(&*error.into())))),
        None => Err(None),
    })
}

/// Joins small frames that have already come into one.
///
/// Each frame costs its receiver as much as a large one does, and some upstreams close
/// the connection of a peer that sends very many. `next` yields further bytes, or
/// something else, which ends the joining and is handed back.
fn joined<S>(first: Bytes, mut next: impl FnMut() -> Poll<Result<Bytes, S>>) -> (Bytes, Option<S>) {
    let (mut all, mut last) = (BytesMut::new(), first);
    while last.len() < SMALL && all.len() + last.len() < JOINED {
        match next() {
            Poll::Pending => break,
            Poll::Ready(Ok(bytes)) => {
                all.extend_from_slice(&last);
                last = bytes;
            }
            Poll::Ready(Err(other)) => return (behind(all, last), Some(other)),
        }
    }
    (behind(all, last), None)
}

/// Appends `last` to `all`, without a copy if `all` is empty.
fn behind(mut all: BytesMut, last: Bytes) -> Bytes {
    if all.is_empty() {
        return last;
    }
    all.extend_from_slice(&last);
    all.freeze()
}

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
async fn write(to: &mut SendStream<Bytes>, mut bytes: Bytes) -> Result<(), Ended> {
    while !bytes.is_empty() {
        to.reserve_capacity(bytes.len());
        let room = poll_fn(|cx| to.poll_capacity(cx)).await;
        let Some(Ok(room)) = room else {
            return Err(Ended);
        };
        let part = bytes.split_to(room.min(bytes.len()));
        to.send_data(part, false).map_err(|_| Ended)?;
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
/// If it is dropped before its end, the upstream's stream is reset soon after.
#[derive(Debug)]
pub struct ReplyBody {
    stream: ReplyStream,
    picked: PickedEndpoint,
    /// What was read behind the bytes returned last: an error, or the end of the data.
    ahead: Option<Option<h2::Error>>,
    _pump: Option<Pump>,
}

impl ReplyBody {
    pub(super) fn new(stream: ReplyStream, picked: PickedEndpoint, pump: Option<Pump>) -> Self {
        Self {
            stream,
            picked,
            ahead: None,
            _pump: pump,
        }
    }
}

/// The status of a reply that broke off. If the upstream reset the stream on purpose,
/// its error is kept as the status' source, so that a server can pass the same reset
/// on.
fn broken(target: &Target, error: h2::Error) -> Status {
    let mut status = CallError::of(&target.name, &error).status;
    // Envoy breaks replies off with NO_ERROR, which some clients take for a good end. So
    // callers get the status instead.
    let is_error = error.reason() != Some(Reason::NO_ERROR);
    if error.is_reset() && error.is_remote() && is_error {
        status.set_source(Arc::new(error));
    }
    status
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.stream.has_ended {
            return Poll::Ready(None);
        }
        let broken = |error| Some(Err(broken(&this.picked.pool.target, error)));
        let data = match this.ahead.take() {
            Some(other) => other.map(Err),
            None => ready!(this.stream.poll_data(cx)),
        };
        if let Some(first) = data {
            // Its trailers say so too, but a stream may go on for days before they come.
            let is_first = this.stream.is_answer && !this.stream.has_begun;
            if is_first && first.as_ref().is_ok_and(|part| !part.is_empty()) {
                this.picked.pool.report(HealthSignal::Serving);
            }
            this.stream.has_begun = true;
            let taken = first.and_then(|first| {
                let (bytes, other) = joined(first, || {
                    let next = ready!(this.stream.poll_data(cx));
                    Poll::Ready(next.map_or(Err(None), |bytes| bytes.map_err(Some)))
                });
                this.ahead = other;
                this.stream.flow_control().release_capacity(bytes.len())?;
                Ok(Ok(Frame::data(bytes)))
            });
            return Poll::Ready(taken.map_or_else(broken, Some));
        }
        let trailers = ready!(this.stream.poll_trailers(cx));
        this.stream.has_ended = true;
        Poll::Ready(match trailers {
            Ok(trailers) => trailers.map(|trailers| {
                this.picked.learn_from(StatusCode::OK, &trailers);
                Ok(Frame::trailers(trailers))
            }),
            Err(error) => broken(error),
        })
    }

    fn is_end_stream(&self) -> bool {
        let is_broken = matches!(self.ahead, Some(Some(_)));
        self.stream.has_ended || !is_broken && self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Joins frames of these lengths, of which the first has come; behind them comes
    /// `end`.
    fn join(lengths: &[usize], end: Poll<&'static str>) -> (Bytes, Option<&'static str>, usize) {
        let mut rest = lengths.iter().map(|len| Bytes::from(vec![7; *len]));
        let first = rest.next().expect("something is there");
        let mut asked = 0;
        let (bytes, other) = joined(first, || {
            asked += 1;
            match rest.next() {
                Some(bytes) => Poll::Ready(Ok(bytes)),
                None => end.map(Err),
            }
        });
        (bytes, other, asked)
    }

    #[test]
    fn small_frames_that_have_come_are_joined_and_what_follows_them_is_kept() {
        let (bytes, other, _) = join(&[3, 4, 5], Poll::Pending);
        assert_eq!((bytes.len(), other), (12, None));
        let (bytes, other, _) = join(&[3, 0, 5], Poll::Ready("trailers"));
        assert_eq!((bytes.len(), other), (8, Some("trailers")));
    }

    #[test]
    fn a_large_frame_goes_on_at_once_and_what_is_joined_is_bounded() {
        let (bytes, other, asked) = join(&[SMALL, 1], Poll::Ready("trailers"));
        assert_eq!((bytes.len(), other, asked), (SMALL, None, 0));
        let (bytes, ..) = join(&[1, SMALL, 1], Poll::Pending);
        assert_eq!(bytes.len(), 1 + SMALL);
        let (bytes, ..) = join(&[SMALL - 1; 100], Poll::Pending);
        assert!(
            (JOINED..JOINED + SMALL).contains(&bytes.len()),
            "{}",
            bytes.len()
        );
    }
}
