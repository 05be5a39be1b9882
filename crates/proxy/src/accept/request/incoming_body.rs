//! [`IncomingBody`], the request body that a connection passes to the dispatcher, for both HTTP/2
//! and HTTP/1. It also links each call to its client's connection, and checks the guards that apply
//! to a new call.

use std::{
    error::Error,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker, ready},
};

use bytes::Bytes;
use ferry_base::telemetry::Refusal;
use ferry_layers::internal::lock;
use h2::RecvStream;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::{Sleep, sleep};
use tonic::{Code, Status};

use super::response::{self, ResponseBody};
use crate::{
    call::status,
    clients::{ClientConnection, SMALL},
    http2::{Inbox, Unread},
    memory,
    upstream::read_late_end,
};

/// The body of a client's request, which may still be arriving.
#[derive(Debug)]
pub struct IncomingBody {
    /// The bytes to yield before `rest`: a body of one DATA frame that arrived together with its
    /// headers, or bytes that were put back.
    first: Option<Bytes>,
    rest: Rest,
    requests: Arc<Requests>,
    hold: Hold,
}

/// Pauses the reading of a large body while memory is short and its client exceeds its share.
#[derive(Debug, Default)]
struct Hold {
    read: usize,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Hold {
    fn poll_lifted(&mut self, cx: &mut Context<'_>, from: &ClientConnection) -> Poll<()> {
        while self.read >= SMALL && from.has_uploads_held_back() {
            let timer = self.timer.insert(Box::pin(sleep(4 * memory::RECHECK)));
            ready!(timer.as_mut().poll(cx));
        }
        self.timer = None;
        Poll::Ready(())
    }
}

#[derive(Debug)]
enum Rest {
    Nothing,
    Http2(Arc<Mutex<Upload>>),
    Http1(Box<Incoming>),
}

impl Rest {
    fn is_over(&self) -> bool {
        match self {
            Self::Nothing => true,
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(upload) => lock(upload).inbox.is_end_stream(),
        }
    }
}

/// An HTTP/2 body that did not arrive in one piece with its headers. It is shared by its reader and
/// its [`Intake`].
#[derive(Debug)]
struct Upload {
    inbox: Inbox,
    reader: Option<Waker>,
    intake: Option<Waker>,
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.intake.take().into_iter().for_each(Waker::wake);
    }
}

/// Moves a body's frames from h2 into its inbox, whether or not anybody is reading the body. The
/// stream's future polls it. If it is dropped before the body has ended, the reader gets an error.
#[derive(Debug)]
pub(crate) struct Intake(Weak<Mutex<Upload>>, Unread);

impl Intake {
    /// Buffers the frames that have arrived. Resolves once the whole body has arrived, or its
    /// reader has dropped it.
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(upload) = self.0.upgrade() else {
            return Poll::Ready(());
        };
        let mut upload = lock(&upload);
        if upload.inbox.park(cx, &self.1) {
            upload.reader.take().into_iter().for_each(Waker::wake);
        }
        if upload.inbox.is_complete() {
            upload.intake = None;
            return Poll::Ready(());
        }
        upload.intake = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        if let Some(upload) = self.0.upgrade() {
            let mut upload = lock(&upload);
            upload.inbox.close();
            upload.reader.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// The state that all requests of one connection share. Each body holds an `Arc` of it, so the
/// reference count also counts the bodies.
#[derive(Debug)]
pub(crate) struct Requests {
    from: Arc<ClientConnection>,
    unread: Unread,
}

impl Requests {
    pub(crate) fn of(client: &Arc<ClientConnection>) -> Arc<Self> {
        Arc::new(Self {
            from: Arc::clone(client),
            unread: Unread::default(),
        })
    }

    pub(crate) fn client(&self) -> &ClientConnection {
        &self.from
    }

    pub(crate) const fn unread(&self) -> &Unread {
        &self.unread
    }

    /// Returns the number of request bodies that are still held, including those of calls that have
    /// been answered.
    pub(crate) fn unfinished(self: &Arc<Self>) -> usize {
        // Subtract the references that the connection's `Machine` and `Lifecycle` hold.
        Arc::strong_count(self).saturating_sub(2)
    }
}

impl IncomingBody {
    /// Returns the body of `stream`. Unless the body has already arrived in one piece, also returns
    /// the [`Intake`] that the caller must poll to receive it.
    pub(crate) fn of_http2(stream: RecvStream, requests: Arc<Requests>) -> (Self, Option<Intake>) {
        let mut inbox = Inbox::new(stream);
        inbox.fill(&mut Context::from_waker(Waker::noop()));
        let (mut first, mut rest, mut intake) = (None, Rest::Nothing, None);
        if !inbox.is_whole() {
            let upload = Arc::new(Mutex::new(Upload {
                inbox,
                reader: None,
                intake: None,
            }));
            intake = Some(Intake(Arc::downgrade(&upload), requests.unread.clone()));
            rest = Rest::Http2(upload);
        } else if let Poll::Ready(Some(Ok(frame))) = inbox.pop() {
            first = frame.into_data().ok();
        }
        let body = Self {
            first,
            rest,
            hold: Hold::default(),
            requests,
        };
        (body, intake)
    }

    pub(crate) fn of_http1(body: Incoming, requests: Arc<Requests>) -> Self {
        Self {
            first: None,
            rest: Rest::Http1(Box::new(body)),
            hold: Hold::default(),
            requests,
        }
    }

    /// Creates a body that has nothing left to read.
    pub(super) fn ended(requests: Arc<Requests>) -> Self {
        Self {
            first: None,
            rest: Rest::Nothing,
            hold: Hold::default(),
            requests,
        }
    }

    pub(super) fn into_requests(self) -> Arc<Requests> {
        self.requests
    }

    /// Puts back the bytes that were already `read`, so that the body yields them again.
    pub(super) fn put_back(mut self, read: Bytes) -> Self {
        if !read.is_empty() {
            self.first = Some(read);
        }
        self
    }

    /// Returns the whole body, if it has arrived and is in one piece.
    pub(super) fn whole(&self) -> Option<&Bytes> {
        self.first.as_ref().filter(|_| self.rest.is_over())
    }

    pub(super) fn from(&self) -> &Arc<ClientConnection> {
        &self.requests.from
    }

    /// Returns the status with which to refuse the call, if its headers or its client exceed a
    /// guard, or if memory is too short. Counts a guard's refusal.
    pub(super) fn refused(&self, headers: &HeaderMap) -> Option<Status> {
        let guards = self.from().guards();
        let (refusal, what) = if headers.len() > guards.max_headers {
            let (have, most) = (headers.len(), guards.max_headers);
            let what = format!("{have} headers: must be at most {most}; send fewer");
            (Refusal::Headers, what)
        } else if self.from().exceeds_stream_share() {
            let most = guards.max_streams_total;
            let what = format!(
                "{most} calls are open on this listener, its maximum, and this connection has more \
                 than its share of them; make fewer calls at once"
            );
            (Refusal::Streams, what)
        } else if self.from().exceeds_unread_share() {
            self.from().refuse(Refusal::UnfinishedBytes);
            return Some(status::too_many_unread());
        } else {
            return self.from().memory_refusal(0);
        };
        self.from().refuse(refusal);
        let key = refusal.key().expect("a bound is a key of the policy");
        let what = format!("{what}, or raise {key} in the policy");
        Some(Status::new(Code::ResourceExhausted, what))
    }

    /// Returns the response to a call that is refused before its body is read. The rest of the
    /// request is drained in the background (`upstream/late_end.rs`). Otherwise h2 would reset the
    /// stream, which costs memory, and very late frames would count as errors of the client.
    pub(super) fn refuse(self, status: Status) -> http::Response<ResponseBody> {
        if !self.is_end_stream() {
            tokio::spawn(read_late_end(self));
        }
        response::status(status)
    }
}

impl HttpBody for IncomingBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let this = &mut *self;
        match &mut this.rest {
            Rest::Nothing => Poll::Ready(None),
            Rest::Http1(body) => Pin::new(&mut **body).poll_frame(cx).map_err(Into::into),
            Rest::Http2(upload) => {
                ready!(this.hold.poll_lifted(cx, &this.requests.from));
                let mut upload = lock(upload);
                let frame = upload.inbox.pop();
                if let Poll::Ready(Some(Ok(frame))) = &frame {
                    this.hold.read += frame.data_ref().map_or(0, Bytes::len);
                }
                if frame.is_pending() {
                    upload.reader = Some(cx.waker().clone());
                }
                frame.map_err(Into::into)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_over()
    }

    fn size_hint(&self) -> SizeHint {
        match (&self.first, &self.rest) {
            (None, Rest::Http1(body)) => body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use ferry_policy::Guards;
    use http::{Request, Response};
    use http_body_util::BodyExt;
    use tokio::{
        io::duplex,
        sync::{mpsc, watch},
    };

    use super::*;
    use crate::accept::connection;

    /// An action that ends a request body.
    type Last = fn(&mut h2::SendStream<Bytes>);

    #[tokio::test]
    async fn a_caller_that_gives_up_and_has_no_error_has_not_ended_its_call() {
        let (client, server) = duplex(1 << 20);
        let (read, mut came) = mpsc::unbounded_channel();
        let answer = move |request: Request<IncomingBody>| {
            // Read the body outside the connection's task, as the proxy does.
            let (read, body) = (read.clone(), request.into_body().collect());
            tokio::spawn(async move { read.send(body.await.map(|body| body.to_bytes())) });
            async { Response::new(ResponseBody::Nothing) }
        };
        let accepted = ClientConnection::of_a_test(Guards::default());
        let (_drain, drains) = watch::channel(false);
        tokio::spawn(connection::serve(server, None, accepted, drains, answer));
        let handshake = h2::client::handshake(client).await;
        let (mut calls, connection) = handshake.expect("it speaks HTTP/2");
        tokio::spawn(connection);
        let ways: [(Last, bool); 4] = [
            (|body| body.send_reset(h2::Reason::NO_ERROR), false),
            (|body| body.send_reset(h2::Reason::CANCEL), false),
            (
                |body| body.send_data(Bytes::new(), true).expect("open"),
                true,
            ),
            (
                |body| body.send_trailers(HeaderMap::new()).expect("open"),
                true,
            ),
        ];
        for (number, (last, is_whole)) in ways.into_iter().enumerate() {
            let call = calls.send_request(Request::default(), false);
            let (answer, mut body) = call.expect("a well-formed request");
            let part = Bytes::from_static(b"a part");
            body.send_data(part.clone(), false).expect("open");
            answer.await.expect("it was taken");
            last(&mut body);
            let came = came.recv().await.expect("it is read to its end");
            assert_eq!(came.ok(), is_whole.then_some(part), "{number}");
        }
    }
}
