//! One connection: HTTP/2 with prior knowledge, its guards, its drain.
//!
//! A client that speaks HTTP/1 is served by `http1.rs`, or told in HTTP/1 that it is not. One that
//! floods the connection, or stops in the middle of a frame, gets a GOAWAY that says why.

mod http1;
mod inline;
mod keep_alive;
mod lifecycle;
mod machine;
mod server;
mod stream;

use std::{future::Future, io, pin::pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use ferry_base::{
    telemetry::Refusal,
    transport::{ClientCertificate, ReadAhead, WriteBuffered},
};
use futures_util::future::poll_fn;
use h2::Reason;
use http::{Request, Response};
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
    machine::{Machine, Surroundings},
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
    http2::{
        FrameFilter,
        frames::{GOAWAY, put_frame},
    },
};
pub use server::Server;

/// How every HTTP/2 connection begins.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// How a handshake record of TLS begins: <https://www.rfc-editor.org/rfc/rfc8446#section-5.1>
const TLS_HELLO: &[u8] = &[22, 3];
const TLS_CLIENT: &str = "a TLS client called a plaintext port; set tls under listen in the policy, or turn TLS off in the client";
/// How long a client may take to read why its connection ends.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// [`serve_on`] a port without HTTP/1.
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
    let speaks_http1: SpeaksHttp1 = Arc::new(|| false);
    serve_on(&speaks_http1, socket, certificate, client, drain, answer).await;
}

/// Serves one accepted socket, of whatever kind, until its client leaves or
/// the drain is over.
pub(super) async fn serve_on<IO, F, Fut>(
    speaks_http1: &SpeaksHttp1,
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
        Ok(Ok(Protocol::Http1)) if speaks_http1() => {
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
        Ok(Ok(Protocol::Other)) if first.starts_with(TLS_HELLO) => {
            return client.refuse_for(Refusal::Handshake, &TLS_CLIENT);
        }
        Ok(Ok(Protocol::Other) | Err(_)) | Err(_) => return client.refuse(Refusal::Handshake),
    }
    let socket = ReadAhead::with_prefix(first[..].into(), socket);
    let served = serve_http2(socket, certificate, &client, &mut drain, answer).await;
    if let Err(error) = served {
        let is_invalid = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
        if error.is_library() || error.get_io().is_some_and(is_invalid) {
            client.refuse_for(Refusal::Http2, &error);
        }
        if error.is_library() && error.reason() == Some(Reason::ENHANCE_YOUR_CALM) {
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
) -> Result<(), h2::Error>
where
    IO: AsyncRead + AsyncWrite + Unpin,
    F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    let streams = Streams::default();
    let monitor = FrameMonitor::new(client);
    let socket = FrameFilter::of_client(monitor.wrap(socket), client.guards().max_header_bytes);
    let requests = Requests::of(client);
    let around = Surroundings {
        certificate,
        requests: Arc::clone(&requests),
        streams: streams.clone(),
        monitor: monitor.clone(),
        received: socket.received(),
    };
    let socket = WriteBuffered::new(socket);
    let mut goaway = socket.share();
    let machine = Machine::new(socket.share(), around, answer);
    let driven = socket.flush_after_poll(machine);
    let inline = Inline::new(driven, streams, monitor.budget().clone());
    let mut lifecycle = Lifecycle::new(inline, client, &monitor, requests);
    // Unconstrained: tokio's budget assumes that a task has one future. Here a thousand may
    // share a task, and each exhausted budget would cost a wake-up. `Inline` bounds its own
    // rounds, and `ReadBudget` what is read in them.
    let closed = unconstrained(async {
        let mut drain = pin!(drain_begins(drain));
        poll_fn(|cx| lifecycle.poll(cx, drain.as_mut(), |driven| driven.connection())).await
    })
    .await;
    drop(lifecycle);
    let (refusal, why) = match (monitor.abuse(), closed) {
        (None, Closed::Ended(ended)) => return ended,
        // It was asked to go. If that was a refusal, it has been counted.
        (None, Closed::Unresponsive) => return Ok(()),
        (None, Closed::PingTimeout) => {
            tracing::info!(
                peer = client.peer(),
                "closed the connection of a client that did not answer a PING (guards.keep_alive)"
            );
            return Ok(());
        }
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
    const ANY_STREAM: u32 = u32::MAX >> 1;
    let payload = [
        &ANY_STREAM.to_be_bytes()[..],
        &u32::from(Reason::ENHANCE_YOUR_CALM).to_be_bytes(),
        why.as_bytes(),
    ];
    let mut frame = Vec::new();
    put_frame(GOAWAY, 0, 0, &payload.concat(), &mut frame);
    frame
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
mod path_tests;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod tests;
