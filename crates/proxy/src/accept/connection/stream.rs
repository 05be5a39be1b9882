//! The future of one HTTP/2 stream from a client. It awaits the response and sends it, and
//! meanwhile receives the rest of the request body. `machine.rs` creates one for each request.

use std::{
    error::Error,
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use h2::{Reason, SendStream, server::SendResponse};
use http::{Response, header};
use http_body::Body as _;
use pin_project_lite::pin_project;

use crate::{
    accept::request::{Intake, response::ResponseBody},
    forward::RefusesStream,
};

pin_project! {
    /// A future that completes once both the request and the reply have ended.
    pub(super) struct Stream<F> {
        intake: Option<Intake>,
        #[pin]
        reply: Reply<F>,
    }
}

pin_project! {
    #[project = ReplyProjection]
    enum Reply<F> {
        Awaited {
            #[pin]
            answer: F,
            respond: SendResponse<Bytes>,
        },
        Sending { sender: Sender },
        Over,
    }
}

impl<F> Stream<F> {
    pub(super) const fn ended() -> Self {
        Self {
            intake: None,
            reply: Reply::Over,
        }
    }

    pub(super) fn new(answer: F, respond: SendResponse<Bytes>, intake: Option<Intake>) -> Self {
        let reply = Reply::Awaited { answer, respond };
        Self { intake, reply }
    }
}

impl<F: Future<Output = Response<ResponseBody>>> Future for Stream<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut this = self.project();
        this.intake.take_if(|intake| intake.poll(cx).is_ready());
        loop {
            let next = match this.reply.as_mut().project() {
                ReplyProjection::Awaited { answer, respond } => match answer.poll(cx) {
                    Poll::Ready(response) => Sender::begin(response, respond),
                    Poll::Pending => ready!(respond.poll_reset(cx).map(|_| None)),
                },
                ReplyProjection::Sending { sender } => ready!(sender.poll(cx).map(|_| None)),
                ReplyProjection::Over if this.intake.is_some() => return Poll::Pending,
                ReplyProjection::Over => return Poll::Ready(()),
            };
            this.reply
                .set(next.map_or(Reply::Over, |sender| Reply::Sending { sender }));
        }
    }
}

/// Sends a reply's body as the client's flow-control window allows.
struct Sender {
    body: ResponseBody,
    to: SendStream<Bytes>,
    /// The next chunk, which waits for room in the window. The first chunk goes to h2 without
    /// waiting, since most replies have only one.
    waiting: Option<Bytes>,
    has_begun: bool,
}

impl Sender {
    /// Sends the response headers, and returns a sender for the body. Returns `None` if there is no
    /// body, or if the stream was reset instead.
    fn begin(response: Response<ResponseBody>, respond: &mut SendResponse<Bytes>) -> Option<Self> {
        let (mut head, body) = response.into_parts();
        if head.extensions.get::<RefusesStream>().is_some() {
            respond.send_reset(Reason::REFUSED_STREAM);
            return None;
        }
        let is_all = body.is_end_stream();
        if let Some(length) = body.size_hint().exact().filter(|_| !is_all) {
            let known = head.headers.entry(header::CONTENT_LENGTH);
            known.or_insert_with(|| length.into());
        }
        let sent = respond.send_response(Response::from_parts(head, ()), is_all);
        let to = sent.inspect_err(|_| respond.send_reset(Reason::INTERNAL_ERROR));
        Some(Self {
            body,
            to: to.ok().filter(|_| !is_all)?,
            waiting: None,
            has_begun: false,
        })
    }

    /// Sends as much of the body as possible. Resolves to `Some` once the stream has been ended, or
    /// to `None` if the client has reset it or sending failed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<()>> {
        loop {
            if self.waiting.is_some() {
                while self.has_begun && self.to.capacity() == 0 {
                    self.to.reserve_capacity(1);
                    match self.to.poll_capacity(cx) {
                        Poll::Ready(Some(Ok(_))) => {}
                        Poll::Ready(_) => return Poll::Ready(None),
                        Poll::Pending => {
                            self.body.park(cx);
                            return Poll::Pending;
                        }
                    }
                }
                self.has_begun = true;
                let (data, is_last) = (self.waiting.take(), self.body.is_end_stream());
                let sent = self.to.send_data(data.unwrap_or_default(), is_last);
                if is_last || sent.is_err() {
                    return Poll::Ready(sent.ok());
                }
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
                return self.to.poll_reset(cx).map(|_| None);
            };
            let sent = match frame.map(|frame| frame.map(http_body::Frame::into_data)) {
                Some(Ok(Ok(data))) => {
                    self.waiting = Some(data).filter(|data| !data.is_empty());
                    continue;
                }
                Some(Ok(Err(frame))) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    self.to.send_trailers(trailers)
                }
                Some(Err(status)) => {
                    self.to.send_reset(reason_of(&status));
                    Ok(())
                }
                None => self.to.send_data(Bytes::new(), true),
            };
            return Poll::Ready(sent.ok());
        }
    }
}

/// Returns the code with which to reset the stream after `error`: the upstream's own code if it
/// sent one, and otherwise INTERNAL_ERROR.
fn reason_of(error: &(dyn Error + 'static)) -> Reason {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    let reason = causes.find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason());
    reason.unwrap_or(Reason::INTERNAL_ERROR)
}
