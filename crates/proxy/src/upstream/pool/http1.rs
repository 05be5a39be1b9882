//! Sends HTTP/1.1 requests to one address of the upstream, on connections separate from the HTTP/2
//! pool. `RemoteClient` uses it to forward clients' HTTP/1 requests.

use std::{
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ferry_base::transport::Stream;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, Request, Response, Uri, Version, header};
use hyper::body::Incoming;
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};
use tonic::body::Body;

use super::dial::Target;
use crate::memory;

/// The maximum number of idle connections that are kept for reuse.
const IDLE_CONNECTIONS: usize = 64;
/// How long an idle connection is kept. A request is lost if it races with the upstream's own idle
/// timeout, and five seconds is the shortest common value of that timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The headers that are not forwarded: those that concern one connection (RFC 9110, 7.6.1), or that
/// the receiver has already acted on.
const HOP_BY_HOP: [&str; 6] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// A pool of HTTP/1.1 connections to one address.
#[derive(Debug)]
pub(crate) struct Http1Client {
    client: Client<Dialer, Body>,
    target: Arc<Target>,
}

impl Http1Client {
    pub(super) fn new(target: &Target) -> Self {
        let target = Arc::new(target.clone());
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS)
            .build(Dialer(Arc::clone(&target)));
        Self { client, target }
    }

    /// Sends `request` with its original `Host`, and returns once the response's head has arrived.
    pub(crate) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, hyper_util::client::legacy::Error> {
        let mut uri = request.uri().clone().into_parts();
        uri.scheme = Some(self.target.scheme.clone());
        uri.authority = Some(self.target.authority.clone());
        if let Ok(uri) = Uri::from_parts(uri) {
            *request.uri_mut() = uri;
        }
        *request.version_mut() = Version::HTTP_11;
        let is_chunked = request.headers().contains_key(header::TRANSFER_ENCODING);
        remove_hop_by_hop(request.headers_mut());
        // Restore the header, or hyper would send a GET without its body.
        if is_chunked {
            let chunked = http::HeaderValue::from_static("chunked");
            request
                .headers_mut()
                .insert(header::TRANSFER_ENCODING, chunked);
        }
        let mut response = self.client.request(request).await?;
        remove_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        Ok(response)
    }
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed = headers.get_all(header::CONNECTION).iter();
    let listed = listed.flat_map(|names| names.as_bytes().split(|byte| *byte == b','));
    let listed = listed.filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok());
    // Keep `TE: trailers`, since ferry forwards trailers.
    let mut names: Vec<_> = listed.filter(|name| name != header::TE).collect();
    // Transfer-Encoding overrides Content-Length, which must then not be forwarded (RFC 9112, 6.3).
    if headers.contains_key(header::TRANSFER_ENCODING) {
        names.push(header::CONTENT_LENGTH);
    }
    for name in names
        .into_iter()
        .chain(HOP_BY_HOP.map(HeaderName::from_static))
    {
        headers.remove(name);
    }
}

#[derive(Clone, Debug)]
struct Dialer(Arc<Target>);

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let target = Arc::clone(&self.0);
        Box::pin(async move {
            let dialled =
                tokio::time::timeout(CONNECT_TIMEOUT, target.dial_for(Version::HTTP_11, false));
            let mut socket = dialled.await?.map_err(io::Error::other)?;
            if memory::limit().is_some() {
                let (reads, writes) = tokio::io::split(socket);
                socket = Box::new(tokio::io::join(ShortReads(reads), writes));
            }
            Ok(TokioIo::new(socket))
        })
    }
}

/// Limits the size of each read, to keep hyper's read buffer small: hyper doubles the buffer
/// whenever a read fills it. hyper's own limit on that buffer is unsuitable, because it also
/// rejects responses with large heads.
struct ShortReads<R>(R);

impl<R: AsyncRead + Unpin> AsyncRead for ShortReads<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        pin!((&mut self.0).take(memory::HTTP1_BUFFER as u64 / 2)).poll_read(cx, buffer)
    }
}
