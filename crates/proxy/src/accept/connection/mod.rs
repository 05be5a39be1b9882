//! Serves client connections. [`Server`] accepts them. This file detects each one's protocol, and
//! assembles the layers that serve and guard HTTP/2 with prior knowledge.
//!
//! An HTTP/1 client is served by `http1.rs` if the policy allows that, and otherwise gets a 505
//! response. An HTTP/2 client that floods the connection, or stalls in the middle of a frame, gets
//! a GOAWAY that names the reason.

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
    machine::{Machine, MachineContext},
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

/// The first line of the HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";

/// The first bytes of a TLS handshake record: <https://www.rfc-editor.org/rfc/rfc8446#section-5.1>
const TLS_HELLO: &[u8] = &[22, 3];
const TLS_CLIENT: &str = "a TLS client called a plaintext port; set tls under listen in the policy, or turn TLS off in the client";
/// How long ferry tries to write the final GOAWAY to a client that a guard has cut off.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(1);

/// Calls [`serve_on`] with HTTP/1 disabled.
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

/// Detects the protocol of an accepted socket, and serves it until the client disconnects, or a
/// guard or a drain ends the connection. TLS, if any, must be established already.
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
        biased; // serve a client whose first bytes have already arrived
        detected = timeout(client.guards().handshake_timeout, detecting) => detected,
        () = handshake_grace_ends(&mut drain) => return,
    };
    match detected {
        Ok(Ok(Protocol::Http2)) => {}
        Ok(Ok(Protocol::Http1)) if speaks_http1() => {
            let socket = ReadAhead::with_prefix(first[..].into(), socket);
            // Boxed, so that this future's size does not add to that of every HTTP/2 connection.
            return Box::pin(http1::serve(socket, &client, &mut drain, answer)).await;
        }
        Ok(Ok(Protocol::Http1)) => {
            // A write error is ignored below, since the client may be gone already.
            let answer = format!(
                "HTTP/1.1 505 HTTP Version Not Supported\r\nconnection: close\r\n\
                 content-type: text/plain\r\ncontent-length: {}\r\n\r\n{HTTP_1}",
                HTTP_1.len()
            );
            let _ = socket.write_all(answer.as_bytes()).await;
            return;
        }
        // A TCP health probe connects and closes without sending anything. Do not count that as a
        // refusal.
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
    let around = MachineContext {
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
    // Disable tokio's cooperative budget, which assumes one future per task. Here a thousand may
    // share the task, and each exhausted budget would cost a wake-up. Instead, `Inline` bounds the
    // rounds of each poll, and `ReadBudget` bounds how much they read.
    let closed = unconstrained(async {
        let mut drain = pin!(drain_begins(drain));
        poll_fn(|cx| lifecycle.poll(cx, drain.as_mut(), |driven| driven.connection())).await
    })
    .await;
    drop(lifecycle);
    let (refusal, why) = match (monitor.abuse(), closed) {
        (None, Closed::Ended(ended)) => return ended,
        // If a guard asked the connection to leave, the refusal was counted at that time.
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
    // Best effort: a client that is not reading misses the reason.
    let _ = timeout(GOAWAY_TIMEOUT, async {
        goaway.write_all(&goaway_frame(why)).await?;
        goaway.shutdown().await
    })
    .await;
    Ok(())
}

/// Returns a GOAWAY frame with ENHANCE_YOUR_CALM, and `why` as its debug data. Its last stream ID
/// is the maximum, because it is no longer known which calls were accepted.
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

/// Reads just enough bytes into `first` to identify the client's protocol.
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
