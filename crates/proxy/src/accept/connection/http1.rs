//! Serves an HTTP/1 connection with hyper. `serve_on` hands a connection over to this file if the
//! policy allows forwarding HTTP/1 requests.

use std::{convert::Infallible, pin::pin, sync::Arc};

use ferry_base::telemetry::Refusal;
use futures_util::FutureExt;
use http::{Request, Response, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};

use crate::{
    accept::request::{
        IncomingBody, Requests,
        response::{self, ResponseBody},
    },
    clients::{ClientConnection, drain_begins, header_bytes},
    memory,
};

/// The smallest read buffer that hyper accepts.
const MIN_BUFFER_BYTES: usize = 8 << 10;

/// Returns whether the current policy allows forwarding HTTP/1 requests.
pub(crate) type SpeaksHttp1 = Arc<dyn Fn() -> bool + Send + Sync>;

/// Serves `socket` until its client disconnects or a drain ends the connection. Each request's
/// headers must arrive within `frame_timeout`, so that timeout also closes an idle connection.
pub(super) async fn serve<IO, F, Fut>(
    socket: IO,
    client: &Arc<ClientConnection>,
    drain: &mut watch::Receiver<bool>,
    answer: F,
) where
    IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Fn(Request<IncomingBody>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    let guards = client.guards();
    let (requests, max_bytes) = (Requests::of(client), guards.max_header_bytes as usize);
    let service = service_fn(|request: Request<Incoming>| {
        let request = request.map(|body| IncomingBody::of_http1(body, Arc::clone(&requests)));
        let path = request
            .uri()
            .path_and_query()
            .map_or(0, |p| p.as_str().len());
        let answered = match header_bytes(request.headers()) + path > max_bytes {
            false => memory::until_read()
                .then(|()| answer(request))
                .left_future(),
            true => {
                client.refuse(Refusal::Headers);
                let why = format!("the headers must have at most {max_bytes} bytes\n");
                let code = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                std::future::ready(response::http(code, why)).right_future()
            }
        };
        answered.map(Ok::<_, Infallible>)
    });
    // An HTTP/1 connection carries one request at a time, so it counts as one stream.
    client.set_streams(1);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(guards.frame_timeout)
        .max_headers(guards.max_headers)
        .max_buf_size(max_bytes.max(MIN_BUFFER_BYTES))
        .auto_date_header(false)
        .serve_connection(TokioIo::new(socket), service);
    let mut connection = pin!(connection);
    let served = tokio::select! {
        biased; // serve a request that has already arrived
        served = &mut connection => served,
        () = drain_begins(drain) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    client.set_streams(0);
    if let Err(error) = served {
        if error.is_parse_too_large() {
            client.refuse_for(Refusal::Headers, &error);
        }
        tracing::debug!(%error, "an HTTP/1 connection ended with an error");
    }
}
