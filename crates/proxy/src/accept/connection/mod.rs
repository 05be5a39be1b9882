//! One connection: HTTP/2 with prior knowledge, its guards, its drain.
//!
//! A client that speaks HTTP/1 is served by `http1.rs`, or told in HTTP/1 that it is not. One that
//! floods the connection, or stops in the middle of a frame, gets a GOAWAY that says why.

mod http1;
mod inline;
mod lifecycle;
mod server;
mod unix_authority;

use std::{
    convert::Infallible, error::Error, future::Future, io, pin::pin, sync::Arc, time::Duration,
};

use bytes::BytesMut;
use ferry_base::{
    telemetry::Refusal,
    transport::{ClientCertificate, ReadAhead, WriteBuffered},
};
use futures_util::{FutureExt, future::poll_fn};
use h2::Reason;
use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::watch,
    task::coop::unconstrained,
    time::timeout,
};

use self::{
    http1::SpeaksHttp1,
    inline::{Inline, Streams},
    lifecycle::{Closed, Lifecycle},
    unix_authority::UnixAuthority,
};
use crate::{
    accept::{
        guard::{Abuse, FrameMonitor},
        request::{
            IncomingBody, Requests,
            response::{HTTP_1, ResponseBody},
        },
    },
    clients::{ClientConnection, drain_begins, handshake_grace_ends},
};
pub use server::Server;

/// Receive windows: large enough that a burst of small calls never waits for
/// a WINDOW_UPDATE, small enough that a connection holds bounded memory. Where there are many
/// connections, each newcomer's is smaller, but never small: the HTTP/2 machine closes a
/// connection once the bookkeeping of its unread frames takes half as much.
const CONNECTION_WINDOW: (u32, u32) = (1 << 20, 8 << 20);
/// So many uploads have to stand still before the other calls of their connection do.
const UPLOADS: u32 = 8;

/// How many calls a client may make and reset before ferry has looked at them; past it, the
/// HTTP/2 machine closes the connection. This is more than can arrive in one turn
/// (`read_budget.rs`): it is for `abuse.rs`, which judges resets over time, to close it.
const RESETS_A_TURN: usize = 256;

/// How every HTTP/2 connection begins.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// How long a client may take to read why its connection ends.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// What a connection has to know of its listener.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) is_unix: bool,
    pub(super) speaks_http1: SpeaksHttp1,
}

/// [`serve_on`] a TCP port without HTTP/1.
#[cfg(test)]
pub(super) async fn serve<IO, F, Fut>(
    socket: IO,
    certificate: Option<ClientCertificate>,
    client: Arc<ClientConnection>,
    drain: watch::Receiver<bool>,
    answer: F,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    let port = Port {
        is_unix: false,
        speaks_http1: Arc::new(|| false),
    };
    serve_on(&port, socket, certificate, client, drain, answer).await;
}

/// Serves one accepted socket, of whatever kind, until its client leaves or
/// the drain is over.
pub(super) async fn serve_on<IO, F, Fut>(
    port: &Port,
    mut socket: IO,
    certificate: Option<ClientCertificate>,
    client: Arc<ClientConnection>,
    mut drain: watch::Receiver<bool>,
    answer: F,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    let mut first = BytesMut::with_capacity(PREFACE.len());
    let detecting = detect_protocol(&mut socket, &mut first);
    let detected = tokio::select! {
        biased; // a client that has said what it speaks by now is served
        detected = timeout(client.guards().handshake_timeout, detecting) => detected,
        () = handshake_grace_ends(&mut drain) => return,
    };
    match detected {
        Ok(Ok(Protocol::Http2)) => {}
        Ok(Ok(Protocol::Http1)) if (port.speaks_http1)() => {
            let socket = ReadAhead::with_prefix(first[..].into(), socket);
            // Boxed, so that a connection of HTTP/2 does not pay for its size.
            return Box::pin(http1::serve(socket, &client, &mut drain, answer)).await;
        }
        Ok(Ok(Protocol::Http1)) => {
            // The client may be gone: then there is nobody to tell.
            let answer = format!(
                "HTTP/1.1 505 HTTP Version Not Supported\r\nconnection: close\r\n\
                 content-type: text/plain\r\ncontent-length: {}\r\n\r\n{HTTP_1}",
                HTTP_1.len()
            );
            let _ = socket.write_all(answer.as_bytes()).await;
            return;
        }
        // A probe that opens a connection and closes it is no abuse.
        Ok(Ok(Protocol::Other) | Err(_)) if first.is_empty() => return,
        Ok(Ok(Protocol::Other) | Err(_)) | Err(_) => return client.refuse(Refusal::Handshake),
    }
    let socket = ReadAhead::with_prefix(first[..].into(), socket);
    let socket = UnixAuthority::new(socket, port.is_unix);
    let served = serve_http2(socket, certificate, &client, &mut drain, answer).await;
    if let Err(error) = served {
        if let Some(error) = http2_refusal(&error) {
            client.refuse_for(Refusal::Http2, error);
            client.start_cooldown();
        }
        tracing::debug!(%error, "a connection ended with an error");
    }
}

async fn serve_http2<IO, F, Fut>(
    socket: IO,
    certificate: Option<ClientCertificate>,
    client: &Arc<ClientConnection>,
    drain: &mut watch::Receiver<bool>,
    answer: F,
) -> Result<(), hyper::Error>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    let streams = Streams::default();
    let monitor = FrameMonitor::new(client);
    let socket = WriteBuffered::new(monitor.wrap(socket));
    let mut goaway = socket.share();
    let requests = Requests::of(client);
    let from = Arc::clone(&requests);
    let service = service_fn(move |request: Request<Incoming>| {
        let mut request = request.map(|body| IncomingBody::new(body, Arc::clone(&from)));
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        answer(request).map(Ok::<_, Infallible>)
    });
    let guards = client.guards();
    let (least, most) = CONNECTION_WINDOW;
    let share = u32::try_from(client.share_of_bytes()).unwrap_or(most);
    let window = share.clamp(least, most);
    let connection = http2::Builder::new(streams.clone())
        .timer(TokioTimer::new())
        .max_concurrent_streams(guards.max_streams)
        .max_header_list_size(guards.max_header_bytes)
        .max_pending_accept_reset_streams(RESETS_A_TURN)
        .initial_stream_window_size(window / UPLOADS)
        .initial_connection_window_size(window)
        // The reply's headers are the upstream's; ferry adds none of its own.
        .auto_date_header(false)
        .serve_connection(TokioIo::new(socket.share()), service);
    let driven = socket.flush_after_poll(Box::pin(connection));
    let inline = Inline::new(driven, streams, monitor.budget().clone());
    let mut lifecycle = Lifecycle::new(inline, client, &monitor, requests);
    // Unconstrained: tokio's budget assumes that a task has one future. Here a thousand may
    // share a task, and each exhausted budget would cost a wake-up. `Inline` bounds its own
    // rounds, and `ReadBudget` what is read in them.
    let closed = unconstrained(async {
        let mut drain = pin!(drain_begins(drain));
        poll_fn(|cx| {
            lifecycle.poll(cx, drain.as_mut(), |connection| {
                connection.connection().as_mut().graceful_shutdown();
            })
        })
        .await
    })
    .await;
    drop(lifecycle);
    let (refusal, why) = match (monitor.abuse(), closed) {
        (None, Closed::Ended(ended)) => return ended,
        // It was asked to go. If that was a refusal, it has been counted.
        (None, Closed::Unresponsive) => return Ok(()),
        (None, Closed::FrameTimeout) => (Refusal::FrameTimeout, "frame_timeout"),
        (None, Closed::TooMuchRoom) => (Refusal::Streams, "too_many_streams"),
        (Some(Abuse::Control), _) => (Refusal::ControlFrames, "too_many_control_frames"),
        (Some(Abuse::Resets), _) => (Refusal::Resets, "too_many_resets"),
    };
    client.refuse(refusal);
    client.start_cooldown();
    // A client that does not read this does not learn why.
    let _ = timeout(GOAWAY_TIMEOUT, async {
        goaway.write_all(&goaway_frame(why)).await?;
        goaway.shutdown().await
    })
    .await;
    Ok(())
}

/// The frame that ends a connection: a GOAWAY with ENHANCE_YOUR_CALM, and the reason in words.
/// Its last stream is the highest there can be, since it is no longer known which calls were
/// taken.
fn goaway_frame(why: &str) -> Vec<u8> {
    const GOAWAY: u8 = 7;
    const ANY_STREAM: u32 = u32::MAX >> 1;
    let payload = [
        &ANY_STREAM.to_be_bytes()[..],
        &u32::from(Reason::ENHANCE_YOUR_CALM).to_be_bytes(),
        why.as_bytes(),
    ];
    let payload = payload.concat();
    let length = u32::try_from(payload.len()).expect("a few words");
    let head = [&length.to_be_bytes()[1..], &[GOAWAY, 0, 0, 0, 0, 0]].concat();
    [head, payload].concat()
}

/// The HTTP/2 machine's error, if the machine itself had enough of the client.
fn http2_refusal(error: &hyper::Error) -> Option<&h2::Error> {
    let mut cause: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            let enough = error.reason() == Some(Reason::ENHANCE_YOUR_CALM);
            return Some(error).filter(|error| error.is_library() && enough);
        }
        cause = error.source();
    }
    None
}

enum Protocol {
    Http2,
    Http1,
    Other,
}

/// Reads just enough of the first bytes to tell what the client speaks.
async fn detect_protocol(
    socket: &mut (impl AsyncRead + Unpin),
    first: &mut BytesMut,
) -> io::Result<Protocol> {
    while first.len() < PREFACE.len() && PREFACE.starts_with(first) {
        let room = PREFACE.len() - first.len();
        if (&mut *socket).take(room as u64).read_buf(first).await? == 0 {
            return Ok(Protocol::Other);
        }
    }
    Ok(protocol_of(first))
}

fn protocol_of(first: &[u8]) -> Protocol {
    if first.starts_with(PREFACE) {
        return Protocol::Http2;
    }
    let method = first
        .iter()
        .take_while(|byte| byte.is_ascii_uppercase())
        .count();
    match method > 0 && first.get(method) == Some(&b' ') {
        true => Protocol::Http1,
        false => Protocol::Other,
    }
}

#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod tests;
