//! Forwards calls to services within this process, such as the embedded store and ferry's own
//! health service.
//!
//! No remote upstream buffers these calls' requests, or holds back their answers by flow control.
//! So this file bounds both, for each client.

use std::{
    error::Error,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::task::JoinSet;
use tonic::{Code, Status, body::Body, service::Routes};
use tower::ServiceExt;

use super::counts::Count;
use crate::{
    call::{DECODERS, inflate::Encoding, status},
    clients::{ClientConnection, IncompleteMessage, header_bytes},
    health,
    telemetry::CallCount,
};

/// Calls a service within this process.
///
/// A compressed message may expand a thousandfold, and is decompressed without yielding. Such a
/// call therefore gets a task of its own, so that the thread's other tasks do not wait for it.
pub(super) async fn call_local(routes: Routes, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let is_compressed = Encoding::of(request.headers()) != Encoding::Other;
    let answer = routes.oneshot(request);
    let Ok(response) = match is_compressed {
        false => answer.await,
        true => {
            // A `JoinSet` aborts the task if the caller leaves.
            let mut task = JoinSet::new();
            task.spawn(DECODERS.run_future(answer));
            match task.join_next().await {
                Some(Ok(answered)) => answered,
                _ => Ok(Status::internal("the call failed inside ferry").into_http()),
            }
        }
    };
    name_unknown_method(&path, response)
}

/// Adds the method's name and advice to an UNIMPLEMENTED response without a message, which is all
/// that the services return for an unknown method.
fn name_unknown_method(path: &str, response: Response<Body>) -> Response<Body> {
    let status = Status::from_header_map(response.headers());
    let unknown =
        |status: &Status| status.code() == Code::Unimplemented && status.message().is_empty();
    if !status.as_ref().is_some_and(unknown) {
        return response;
    }
    let why = match path.starts_with(health::PREFIX) {
        true => "ferry's own health service has only Check and Watch; call one of those",
        false => {
            "the store has no such method; its server reflection lists those that it has. To reach \
             another service, run a proxy with upstream.endpoints in its policy"
        }
    };
    let why = format!("method {}: {why}", status::excerpt(path));
    Status::unimplemented(why).into_http()
}

/// The body of a request to a local service. The service buffers its one message until that is
/// complete, so this wrapper counts the buffered bytes and limits the wait.
pub(super) struct LocalRequest<B> {
    body: B,
    from: Arc<ClientConnection>,
    /// The size of the call's headers in bytes.
    head: usize,
    deadline: Option<Instant>,
    came: usize,
    /// Set once the body has had to wait. Boxed, since nearly all messages are small and arrive at
    /// once.
    incomplete: Option<Box<IncompleteMessage>>,
}

impl<B> LocalRequest<B> {
    pub(super) fn new(
        body: B,
        headers: &HeaderMap,
        deadline: Option<Instant>,
        from: &Arc<ClientConnection>,
    ) -> Self {
        Self {
            body,
            from: Arc::clone(from),
            head: header_bytes(headers),
            deadline,
            came: 0,
            incomplete: None,
        }
    }
}

impl<B> HttpBody for LocalRequest<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            if let Some(Ok(frame)) = &frame {
                this.came += frame.data_ref().map_or(0, Bytes::len);
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let new = || Box::new(IncompleteMessage::new(&this.from, this.head, this.deadline));
        let incomplete = this.incomplete.get_or_insert_with(new);
        let given_up = ready!(incomplete.poll(cx, this.came));
        Poll::Ready(Some(Err(given_up.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a reply that this process produces.
#[derive(Debug)]
pub struct LocalReply {
    body: Body,
    count: Count,
    /// The client to which unread data is charged, if a service produced the reply. `None` for
    /// ferry's own replies, which are short.
    to: Option<Arc<ClientConnection>>,
}

impl From<Body> for LocalReply {
    /// Wraps a body that belongs to no call, or to a call that is already counted.
    fn from(body: Body) -> Self {
        Self {
            body,
            count: Count::default(),
            to: None,
        }
    }
}

impl LocalReply {
    pub(super) const fn new(body: Body, count: Count, to: Arc<ClientConnection>) -> Self {
        Self {
            body,
            count,
            to: Some(to),
        }
    }

    /// Makes `call` end with this body's final status.
    pub(crate) fn count_at_end(&mut self, call: CallCount) {
        self.count.call = call;
    }

    /// Charges a data frame to the client, and returns the frame. If the client has too much unread
    /// data, ends the reply with error trailers instead.
    fn part(&mut self, part: Frame<Bytes>) -> Result<Frame<Bytes>, Status> {
        let (bytes, to) = match (part.into_data(), &self.to) {
            (Ok(bytes), Some(to)) => (bytes, to),
            (Ok(bytes), None) => return Ok(Frame::data(bytes)),
            (Err(trailers), _) => return Ok(trailers),
        };
        if let Some(bytes) = to.try_hold_unread(bytes) {
            return Ok(Frame::data(bytes));
        }
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        status::too_many_unread().add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }
}

impl HttpBody for LocalReply {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let frame = frame.map(|frame| frame.and_then(|part| self.part(part)));
        let over = self.body.is_end_stream();
        self.count.on_part(frame.as_ref(), over);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::mpsc, time::Duration};

    use http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn compressed_calls_to_the_nodes_own_service_have_a_task_each() {
        // The test itself does not run in a task.
        let service = tower::service_fn(async |_: Request<axum::body::Body>| {
            let status = match tokio::task::try_id() {
                Some(_) => Status::ok("a task"),
                None => Status::ok("the caller's"),
            };
            Ok::<_, Infallible>(status.into_http::<Body>())
        });
        let routes = Routes::from(axum::Router::new().fallback_service(service));
        for (encoding, done_by) in [
            (None, "the caller's"),
            (Some("identity"), "the caller's"),
            (Some("gzip"), "a task"),
        ] {
            let mut request = Request::new(Body::empty());
            if let Some(encoding) = encoding {
                let encoding = encoding.parse().expect("a header's value");
                request.headers_mut().insert("grpc-encoding", encoding);
            }
            let answer = call_local(routes.clone(), request).await;
            let status = Status::from_header_map(answer.headers()).expect("it has a status");
            assert_eq!(status.message(), done_by, "{encoding:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn while_a_compressed_call_is_decoded_the_other_tasks_of_its_thread_go_on() {
        // Simulates a service whose message takes long to decompress.
        let service = tower::service_fn(async |_: Request<axum::body::Body>| {
            let (other, heard) = mpsc::channel();
            tokio::spawn(async move { other.send(()) });
            let status = match heard.recv_timeout(Duration::from_secs(10)) {
                Ok(()) => Status::ok("they go on"),
                Err(_) => Status::ok("they wait"),
            };
            Ok::<_, Infallible>(status.into_http::<Body>())
        });
        let routes = Routes::from(axum::Router::new().fallback_service(service));
        let mut request = Request::new(Body::empty());
        let gzip = HeaderValue::from_static("gzip");
        request.headers_mut().insert("grpc-encoding", gzip);
        let answer = call_local(routes, request).await;
        let status = Status::from_header_map(answer.headers()).expect("it has a status");
        assert_eq!(status.message(), "they go on");
    }
}
