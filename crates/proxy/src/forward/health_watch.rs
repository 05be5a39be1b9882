//! Moves a forwarded health Watch to a new upstream connection when its current one stops taking
//! calls. The client's own stream stays open.
//!
//! A direct client drops its Watch on GOAWAY, and watches the next replica that it reaches (gRFC
//! A17). Behind ferry, the client never sees the upstream's GOAWAY. Ending its stream instead would
//! make it consider ferry unhealthy, and fail calls even after a routine GOAWAY.

use std::{
    fmt,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use ferry_layers::internal::lock;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::Full;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};

use super::idle_stream::MessageCounter;
use crate::{
    connected::Connected,
    upstream::{RemoteClient, ReplyBody, pool::status_in},
};

const PATH: &str = "/grpc.health.v1.Health/Watch";
const ENCODING: &str = "grpc-encoding";
/// The largest request that is kept for resending. A request holds only a service's name. A Watch
/// with a larger request is not moved.
const MAX_REQUEST_BYTES: usize = 4 << 10;
/// The minimum time between two moves, since a server may send GOAWAY on the first call of each
/// connection.
const MOVE_EVERY: Duration = Duration::from_millis(500);

type Reopening = BoxFuture<'static, Result<ReplyBody, Status>>;

/// A copy of a Watch's request, from which the Watch can be reopened.
pub(super) struct WatchRequest {
    head: Request<()>,
    /// The body so far; `None` once it exceeds [`MAX_REQUEST_BYTES`].
    body: Mutex<Option<Vec<u8>>>,
    deadline: Option<Instant>,
    from: Arc<Connected>,
}

impl WatchRequest {
    /// Copies the head of `request`. Returns `None` unless it is a call of Watch.
    pub(super) fn of<B>(
        request: &Request<B>,
        deadline: Option<Instant>,
        from: &Arc<Connected>,
    ) -> Option<Arc<Self>> {
        (request.uri().path() == PATH).then(|| {
            let mut head = Request::new(());
            head.method_mut().clone_from(request.method());
            head.uri_mut().clone_from(request.uri());
            head.headers_mut().clone_from(request.headers());
            head.extensions_mut().clone_from(request.extensions());
            Arc::new(Self {
                head,
                body: Mutex::new(Some(Vec::new())),
                deadline,
                from: Arc::clone(from),
            })
        })
    }

    pub(super) fn record(&self, part: &[u8]) {
        let mut body = lock(&self.body);
        body.take_if(|kept| kept.len() + part.len() > MAX_REQUEST_BYTES);
        if let Some(kept) = &mut *body {
            kept.extend_from_slice(part);
        }
    }

    /// Starts to track the Watch, now that `client` has received its `response`.
    pub(super) fn follow(
        self: Arc<Self>,
        client: &RemoteClient,
        response: &Response<ReplyBody>,
    ) -> Box<Watch> {
        let client = client.downgrade(&response.body().origin);
        let encoding = response.headers().get(ENCODING).cloned();
        let from = Arc::clone(&self.from);
        let reopen = move || {
            let body = Full::new(Bytes::from(lock(&self.body).clone()?));
            let request = self.head.clone().map(|()| body);
            let (client, encoding, deadline) = (client()?, encoding.clone(), self.deadline);
            let reopening = async move {
                let response = client.send(request, deadline).await?;
                if let Some(status) = status_in(response.headers()) {
                    return Err(status);
                }
                // The client already has the first response's headers, so the new ones must be
                // compatible.
                if response.status() != StatusCode::OK
                    || response.headers().get(ENCODING) != encoding.as_ref()
                {
                    return Err(Status::unavailable(
                        "the upstream has gone away: watch its health again",
                    ));
                }
                Ok(response.into_body())
            };
            Some(reopening.boxed())
        };
        Box::new(Watch {
            reopen: Box::new(reopen),
            state: State::open(response.body(), Instant::now()),
            from,
            last: Vec::new(),
            has_moved: false,
        })
    }
}

/// A Watch whose response has begun.
pub(super) struct Watch {
    reopen: Box<dyn Fn() -> Option<Reopening> + Send + Sync>,
    state: State,
    from: Arc<Connected>,
    /// The latest data sent to the client, or empty if that data ended within a message.
    last: Vec<u8>,
    /// Whether the Watch has moved since the client last got data.
    has_moved: bool,
}

enum State {
    /// The Watch is open. The future resolves when it should move.
    Open(BoxFuture<'static, ()>),
    Moving {
        reopening: Reopening,
        /// Whether the old stream has ended.
        has_ended: bool,
    },
    /// The Watch cannot be reopened, and stays on its connection.
    Fixed,
}

impl State {
    fn open(body: &ReplyBody, not_before: Instant) -> Self {
        let connection = Arc::clone(body.connection());
        Self::Open(Box::pin(async move {
            connection.closed().await;
            if Instant::now() < not_before {
                sleep_until(not_before).await;
            }
        }))
    }
}

impl Watch {
    /// Polls the next frame of `body`, and replaces `body` if the Watch moves. Must be called only
    /// between messages.
    pub(super) fn poll_frame(
        &mut self,
        body: &mut ReplyBody,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            let closed = match &mut self.state {
                State::Open(closed) => closed,
                State::Fixed => return Pin::new(body).poll_frame(cx),
                State::Moving {
                    reopening,
                    has_ended,
                } => {
                    let reopened = ready!(reopening.poll_unpin(cx));
                    // The original request's token may have expired, and only the client has a new
                    // one. So keep the old stream, and make the client reconnect.
                    let is_refused = |status: &Status| {
                        matches!(
                            status.code(),
                            Code::Unauthenticated | Code::PermissionDenied
                        )
                    };
                    if reopened.as_ref().is_err_and(is_refused) && !*has_ended {
                        self.from.dismiss();
                        self.state = State::Fixed;
                        continue;
                    }
                    *body = reopened?;
                    self.state = State::open(body, Instant::now() + MOVE_EVERY);
                    self.has_moved = true;
                    continue;
                }
            };
            let polled = Pin::new(&mut *body).poll_frame(cx);
            let may_move = match &polled {
                Poll::Ready(Some(Ok(frame))) if let Some(data) = frame.data_ref() => {
                    // A new Watch starts with the current status. Drop that if the client already
                    // has it, since a Watch reports only changes.
                    let mut data = data.clone();
                    if std::mem::take(&mut self.has_moved) && data.starts_with(&self.last) {
                        data.advance(self.last.len());
                    }
                    if data.is_empty() {
                        continue;
                    }
                    let mut messages = MessageCounter::default();
                    messages.pass(&data);
                    self.last.clear();
                    if !messages.is_within_message() {
                        self.last.extend_from_slice(&data);
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                // The server may end its streams together with its GOAWAY, so move in that case
                // too.
                Poll::Ready(_) => body.connection().is_going_away(),
                Poll::Pending => true,
            };
            if !may_move || closed.poll_unpin(cx).is_pending() {
                return polled;
            }
            let Some(reopening) = (self.reopen)() else {
                self.state = State::Fixed;
                return polled;
            };
            tracing::debug!("moving a health watch to a new connection");
            self.state = State::Moving {
                reopening,
                has_ended: polled.is_ready(),
            };
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}
