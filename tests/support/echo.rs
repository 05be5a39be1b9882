//! The upstream of the protocol tests. It echoes each request, unless a test has planned another
//! `Behaviour` for the call's *case*, which is the value of its header `x-case`.

use std::{
    collections::HashMap,
    future::pending,
    io::{self, Read},
    net::SocketAddr,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use bytes::Bytes;
use ferry_wire::frame::{HEADER, framed};
use flate2::{Compression, read};
use h2::{Reason, RecvStream, server::SendResponse};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use prost::Message;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
    sync::{mpsc, watch},
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use crate::support::{
    echo_sidecar::MANY,
    frames::{going_away, reply_head, reset},
    served::ANY,
    soon, until,
};

/// The metadata key that selects a [`Behaviour`].
pub(crate) const CASE: &str = "x-case";

pub(crate) type Fields = Vec<(&'static str, String)>;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}
pub(crate) type Socket = BufReader<Box<dyn Io>>;

/// What the upstream does with the calls of one case.
#[derive(Clone, Debug, Default)]
pub(crate) struct Behaviour {
    /// A refusal for each of the first attempts, with the number of body bytes that are read before
    /// refusing.
    pub(crate) refusals: Vec<(Refusal, usize)>,
    pub(crate) delay: Duration,
    pub(crate) headers: Fields,
    pub(crate) encoding: Option<&'static str>,
    /// If set, the reply's message. Otherwise the request is echoed.
    pub(crate) reply: Option<Bytes>,
    /// The trailers other than `grpc-status`.
    pub(crate) trailers: Fields,
    pub(crate) end: End,
}

/// The ways in which HTTP/2 reports that a call was not processed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    GoAway,
    RefusedStream,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum End {
    #[default]
    Reply,
    /// Headers, then trailers with this status.
    Error(u32),
    TrailersOnly(u32),
    Reset(Reason),
    LoseConnection,
    /// Headers, and then a reset with this reason. With `None`, the connection is closed instead.
    BreakOff(Option<Reason>),
    Never,
}

/// A call that the upstream accepted, rather than refused.
#[derive(Clone, Debug)]
pub(crate) struct Taken {
    pub(crate) path: String,
    pub(crate) authority: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The items of a batch, or else the message.
    pub(crate) items: Vec<Bytes>,
    /// Can be upgraded until the call has been answered or cancelled.
    pub(crate) work: Weak<()>,
}

#[derive(Message)]
struct Items {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    items: Vec<Bytes>,
}

type Cases = Arc<Mutex<HashMap<String, (Behaviour, Vec<Taken>)>>>;

pub(crate) struct Echo {
    pub(crate) address: SocketAddr,
    cases: Cases,
    http1: mpsc::UnboundedReceiver<Socket>,
    listening: JoinHandle<()>,
    /// Each connection holds a receiver.
    stopping: watch::Sender<bool>,
}

impl Echo {
    pub(crate) async fn start() -> Self {
        Self::at(ANY, None).await
    }

    pub(crate) async fn at(address: SocketAddr, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (cases, stopping) = (Cases::default(), watch::Sender::new(false));
        let (to_test, http1) = mpsc::unbounded_channel();
        let shared = (Arc::clone(&cases), stopping.subscribe(), to_test, tls);
        let listening = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let (cases, stopping, to_test, tls) = shared.clone();
                tokio::spawn(async move {
                    socket.set_nodelay(true)?;
                    let mut socket: Socket = BufReader::new(match tls {
                        Some(tls) => Box::new(tls.accept(socket).await?),
                        None => Box::new(socket),
                    });
                    match socket.fill_buf().await?.starts_with(b"PRI") {
                        true => serve(socket, cases, stopping).await,
                        false => drop(to_test.send(socket)),
                    }
                    io::Result::Ok(())
                });
            }
        });
        Self {
            address,
            cases,
            http1,
            listening,
            stopping,
        }
    }

    /// Stops listening, sends GOAWAY, and waits until its connections have ended.
    pub(crate) async fn stop(&mut self) {
        self.listening.abort();
        let _ = (&mut self.listening).await;
        self.stopping.send_replace(true);
        soon("its connections end", self.stopping.closed()).await;
    }

    /// Sets the behaviour for `case`, and forgets that case's earlier calls.
    pub(crate) fn plan(&self, case: &str, behaviour: Behaviour) {
        let mut cases = self.cases.lock().unwrap();
        cases.insert(case.to_owned(), (behaviour, Vec::new()));
    }

    pub(crate) fn taken(&self, case: &str) -> Vec<Taken> {
        let cases = self.cases.lock().unwrap();
        cases.get(case).map_or(Vec::new(), |case| case.1.clone())
    }

    pub(crate) async fn until_taken(&self, case: &str) {
        until("the call is taken", async || !self.taken(case).is_empty()).await;
    }

    pub(crate) fn refusals_left(&self, case: &str) -> usize {
        self.cases.lock().unwrap()[case].0.refusals.len()
    }

    /// Waits for the next connection that does not speak HTTP/2, and returns it.
    pub(crate) async fn http1(&mut self) -> Socket {
        soon("a connection", self.http1.recv()).await.unwrap()
    }
}

/// An operation on a connection's socket that bypasses `h2`. `h2` cannot send a GOAWAY that
/// excludes a stream which it has read, and it drops a stream's queued frames on a reset.
enum Wire {
    Write(Vec<u8>),
    Close,
}

async fn serve(socket: Socket, cases: Cases, mut stopping: watch::Receiver<bool>) {
    let (near, far) = tokio::io::duplex(1 << 20);
    let (mut from_peer, mut to_peer) = tokio::io::split(socket);
    let (mut from_h2, mut to_h2) = tokio::io::split(far);
    let (wire, mut outgoing) = mpsc::unbounded_channel();
    let whole_frames = async {
        let mut head = [0; 9];
        while from_h2.read_exact(&mut head).await.is_ok() {
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            let _ = from_h2.read_exact(&mut payload).await;
            let _ = wire.send(Wire::Write([&head, &payload[..]].concat()));
        }
        let _ = wire.send(Wire::Close);
    };
    let write = async {
        while let Some(Wire::Write(frame)) = outgoing.recv().await {
            to_peer.write_all(&frame).await?;
            to_peer.flush().await?;
        }
        to_peer.shutdown().await
    };
    let accept = async {
        let mut server = h2::server::Builder::new();
        server.initial_window_size(1 << 20);
        server.initial_connection_window_size(16 << 20);
        let Ok(mut connection) = server.handshake(near).await else {
            return;
        };
        loop {
            tokio::select! {
                Ok(()) = stopping.changed() => connection.graceful_shutdown(),
                call = connection.accept() => {
                    let Some(Ok((request, respond))) = call else { return };
                    tokio::spawn(answer(request, respond, Arc::clone(&cases), wire.clone()));
                }
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_peer, &mut to_h2) => {}
        _ = async { tokio::join!(whole_frames, accept, pending::<()>()) } => {}
        _ = write => {}
    }
}

/// Reads until the body ends or has `bytes`.
async fn read(stream: &mut RecvStream, bytes: usize) -> Result<Bytes, h2::Error> {
    let mut body = Vec::new();
    while body.len() < bytes
        && let Some(part) = stream.data().await.transpose()?
    {
        stream.flow_control().release_capacity(part.len())?;
        body.extend_from_slice(&part);
    }
    Ok(body.into())
}

async fn answer(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    cases: Cases,
    wire: mpsc::UnboundedSender<Wire>,
) -> Result<(), h2::Error> {
    let (head, mut stream) = request.into_parts();
    let case = head.headers.get(CASE).map_or("", |c| c.to_str().unwrap());
    let plan = cases
        .lock()
        .unwrap()
        .entry(case.into())
        .or_default()
        .0
        .clone();
    if let Some(&(refusal, after)) = plan.refusals.first() {
        read(&mut stream, after).await?;
        let mut cases = cases.lock().unwrap();
        cases.get_mut(case).unwrap().0.refusals.remove(0);
        match refusal {
            Refusal::RefusedStream => respond.send_reset(Reason::REFUSED_STREAM),
            Refusal::GoAway => {
                let last = respond.stream_id().as_u32().saturating_sub(2);
                let _ = wire.send(Wire::Write(going_away(last)));
                tokio::spawn(hold(respond, stream));
            }
        }
        return Ok(());
    }
    let body = read(&mut stream, usize::MAX).await?;
    let message = unframed(&body, &head.headers);
    let items = match head.uri.path() {
        MANY => Items::decode(message.clone()).unwrap().items,
        _ => vec![message.clone()],
    };
    // ferry probes the batch method after UNIMPLEMENTED. This server has that method.
    if items.is_empty() && matches!(plan.end, End::Error(12) | End::TrailersOnly(12)) {
        let mut response = Response::new(());
        *response.headers_mut() = header_map(&[
            ("content-type", "application/grpc".into()),
            ("grpc-status", "3".into()),
        ]);
        return respond.send_response(response, true).map(drop);
    }
    let work = Arc::new(());
    let taken = Taken {
        path: head.uri.path().to_owned(),
        authority: head
            .uri
            .authority()
            .map_or_else(String::new, ToString::to_string),
        headers: head.headers.clone(),
        body,
        items,
        work: Arc::downgrade(&work),
    };
    cases.lock().unwrap().get_mut(case).unwrap().1.push(taken);
    if !plan.delay.is_zero() {
        tokio::time::sleep(plan.delay).await;
    }
    let mut response = Response::new(());
    *response.headers_mut() = header_map(&plan.headers);
    let content_type = response.headers_mut().entry("content-type");
    content_type.or_insert(HeaderValue::from_static("application/grpc"));
    let mut trailers = header_map(&plan.trailers);
    match plan.end {
        End::Reply => {
            let encoding = plan.encoding.map(|name| ("grpc-encoding", name.into()));
            response
                .headers_mut()
                .extend(header_map(encoding.as_slice()));
            let mut body = respond.send_response(response, false)?;
            body.send_data(
                in_frame(&plan.reply.unwrap_or(message), plan.encoding),
                false,
            )?;
            trailers.insert("grpc-status", 0.into());
            body.send_trailers(trailers)?;
        }
        End::Error(code) => {
            trailers.insert("grpc-status", code.into());
            let mut body = respond.send_response(response, false)?;
            body.send_trailers(trailers)?;
        }
        End::TrailersOnly(code) => {
            trailers.insert("grpc-status", code.into());
            response.headers_mut().extend(trailers);
            respond.send_response(response, true)?;
        }
        End::Reset(reason) => respond.send_reset(reason),
        End::LoseConnection => {
            let _ = wire.send(Wire::Close);
            hold(respond, stream).await;
        }
        End::BreakOff(reason) => {
            let id = respond.stream_id().as_u32();
            let _ = wire.send(Wire::Write(reply_head(id)));
            let _ = wire.send(reason.map_or(Wire::Close, |why| Wire::Write(reset(id, why.into()))));
            hold(respond, stream).await;
        }
        End::Never => hold(respond, stream).await,
    }
    Ok(())
}

/// Keeps a stream open until its client or its connection ends it.
async fn hold(mut respond: SendResponse<Bytes>, _request: RecvStream) {
    let _ = std::future::poll_fn(|cx| respond.poll_reset(cx)).await;
}

pub(crate) fn header_map(fields: &[(&'static str, String)]) -> HeaderMap {
    let field = |(name, value): &(&'static str, String)| {
        (HeaderName::from_static(name), value.parse().unwrap())
    };
    fields.iter().map(field).collect()
}

/// Returns `message` as a gRPC frame, compressed with `encoding` if one is given.
pub(crate) fn in_frame(message: &[u8], encoding: Option<&str>) -> Bytes {
    let compressed = match encoding {
        None => return framed(message),
        Some("gzip") => all(read::GzEncoder::new(message, Compression::fast())),
        Some(_) => all(read::ZlibEncoder::new(message, Compression::fast())),
    };
    [&[1], &framed(&compressed)[1..]].concat().into()
}

/// Returns the message in `body`, which must be one gRPC frame, decompressed as `headers` specify.
pub(crate) fn unframed(body: &Bytes, headers: &HeaderMap) -> Bytes {
    let message = body.slice(HEADER.min(body.len())..);
    match (body.first(), headers.get("grpc-encoding")) {
        (Some(1), Some(name)) if name == "gzip" => all(read::GzDecoder::new(&message[..])).into(),
        (Some(1), Some(_)) => all(read::ZlibDecoder::new(&message[..])).into(),
        _ => message,
    }
}

fn all(mut from: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).unwrap();
    bytes
}
