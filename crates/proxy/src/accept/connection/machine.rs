//! The *machine* of a client connection: the future that drives h2, from the handshake on. It
//! starts a [`Stream`] for each request, and hands it to `inline.rs`, which polls both.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use ferry_base::{telemetry::Refusal, transport::ClientCertificate};
use ferry_layers::internal::lock;
use h2::{
    Reason,
    server::{Builder, Connection, Handshake},
};
use http::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{inline::Streams, stream::Stream};
use crate::{
    accept::{
        guard::FrameMonitor,
        request::{IncomingBody, Requests, response::ResponseBody},
    },
    http2::{MALFORMED, Received, Windows, field},
};

/// The range of a connection's initial receive window, in bytes. The window is large enough that a
/// burst of small calls never waits for a WINDOW_UPDATE.
///
/// The more connections are open, the smaller a new one's window. The memory budget can lower it
/// further, to a quarter of this minimum.
const CONNECTION_WINDOW: (u32, u32) = (1 << 20, 8 << 20);
/// The ratio of a connection's receive window to a stream's. It takes this many stalled uploads to
/// fill the connection's window and block its other calls.
const UPLOADS: u32 = 8;
/// Maximum number of streams that a client may open and reset before ferry has accepted them.
/// Beyond that, h2 closes the connection.
///
/// A turn stops reading after about 256 frames (`read_budget.rs`), and a call and its reset take at
/// least two. So this limit is rarely reached, which leaves the decision to `abuse.rs`, where
/// resets are judged over time.
const RESETS_A_TURN: usize = 256;

/// The parts of a connection that its machine uses.
pub(super) struct MachineContext<Fut> {
    pub(super) certificate: Option<ClientCertificate>,
    pub(super) requests: Arc<Requests>,
    pub(super) streams: Streams<Stream<Fut>>,
    pub(super) monitor: FrameMonitor,
    pub(super) received: Arc<Mutex<Received>>,
}

/// Drives h2 for one connection, and calls `answer` for each request.
pub(super) struct Machine<IO, F, Fut> {
    state: State<IO>,
    window: u32,
    is_leaving: bool,
    around: MachineContext<Fut>,
    answer: F,
}

enum State<IO> {
    Greeting(Handshake<IO, Bytes>),
    Serving(Connection<IO, Bytes>, Box<Windows>),
}

impl<IO, F, Fut> Unpin for Machine<IO, F, Fut> {}

impl<IO: AsyncRead + AsyncWrite + Unpin, F, Fut> Machine<IO, F, Fut> {
    pub(super) fn new(socket: IO, around: MachineContext<Fut>, answer: F) -> Self {
        let client = around.requests.client();
        let (least, most) = CONNECTION_WINDOW;
        let share = u32::try_from(client.share_of_bytes()).unwrap_or(most);
        let afforded = client
            .share_of_memory()
            .and_then(|it| u32::try_from(it).ok());
        let window = share
            .clamp(least, most)
            .min(afforded.map_or(most, |it| it.max(least / 4)));
        let handshake = Builder::new()
            .max_concurrent_streams(client.guards().max_streams)
            .max_header_list_size(client.guards().max_header_bytes)
            .max_pending_accept_reset_streams(RESETS_A_TURN)
            .initial_window_size(window / UPLOADS)
            .initial_connection_window_size(window)
            // Disable these two limits. h2 counts them over a connection's whole life, so they
            // would eventually close well-behaved connections. Instead, `inbox.rs` bounds the
            // memory of small frames, and `abuse.rs` the rate of errors.
            .data_frame_budget(usize::MAX)
            .max_local_error_reset_streams(None)
            .handshake(socket);
        Self {
            state: State::Greeting(handshake),
            window,
            is_leaving: false,
            around,
            answer,
        }
    }

    /// Sends a PING, unless one is still unanswered or the handshake has not finished.
    pub(super) fn ping(&mut self) {
        if let State::Serving(_, windows) = &mut self.state {
            windows.ping();
        }
    }

    pub(super) fn is_pinging(&self) -> bool {
        matches!(&self.state, State::Serving(_, windows) if windows.is_pinging())
    }

    /// Begins a graceful shutdown with GOAWAY. Calls that the client has already made are still
    /// answered.
    pub(super) fn leave(&mut self) {
        self.is_leaving = true;
        if let State::Serving(connection, _) = &mut self.state {
            connection.graceful_shutdown();
        }
    }
}

impl<IO, F, Fut> Future for Machine<IO, F, Fut>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Fn(Request<IncomingBody>) -> Fut,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    type Output = Result<(), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let around = &this.around;
        if let State::Greeting(handshake) = &mut this.state {
            let mut connection = ready!(Pin::new(handshake).poll(cx))?;
            let pings = connection.ping_pong().expect("it is taken once");
            let unread = around.requests.unread().clone();
            let windows = Windows::new(
                this.window / UPLOADS,
                this.window,
                pings,
                unread,
                &lock(&around.received),
            );
            if this.is_leaving {
                connection.graceful_shutdown();
            }
            this.state = State::Serving(connection, Box::new(windows));
        }
        let State::Serving(connection, windows) = &mut this.state else {
            unreachable!("the handshake is over");
        };
        let ended = loop {
            let (mut request, mut respond) = match connection.poll_accept(cx) {
                Poll::Ready(Some(Ok(stream))) => stream,
                Poll::Ready(Some(Err(error))) => break Poll::Ready(Err(error)),
                Poll::Ready(None) => break Poll::Ready(Ok(())),
                Poll::Pending => break Poll::Pending,
            };
            if field(request.headers(), &MALFORMED).is_some() {
                respond.send_reset(Reason::PROTOCOL_ERROR);
                around.streams.execute(Stream::ended());
                continue;
            }
            if let Some(certificate) = &around.certificate {
                request.extensions_mut().insert(certificate.clone());
            }
            let mut intake = None;
            let request = request.map(|stream| {
                let body;
                (body, intake) = IncomingBody::of_http2(stream, Arc::clone(&around.requests));
                body
            });
            let answer = (this.answer)(request);
            around.streams.execute(Stream::new(answer, respond, intake));
        };
        let mut received = lock(&around.received);
        for (stream, why) in received.faults.drain(..) {
            around.monitor.explain(stream);
            around.requests.client().refuse_for(Refusal::Http2, &why);
        }
        if std::mem::take(&mut received.has_keepalive) {
            around.requests.client().connected.on_keepalive();
        }
        windows.follow(cx, connection, received.data_bytes);
        ended
    }
}
