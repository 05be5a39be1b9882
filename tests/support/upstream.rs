//! A mock upstream for tests. It records every batch, and can hold back its replies until the test
//! releases them. It also serves the `test.Streams` methods, for tests of forwarded calls.

use std::{
    collections::VecDeque,
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use ferry_base::proto::mqtt::CreateSessionRequest;
use ferry_wire::frame::framed;
use futures_util::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, request};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody, combinators::BoxBody};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc},
    task::AbortHandle,
};
use tonic::Status;

use super::{
    client::{CREATE, is_cut_short, messages},
    until,
};

pub(crate) type Body = BoxBody<Bytes, io::Error>;
type Frames = mpsc::UnboundedSender<Result<Frame<Bytes>, io::Error>>;

/// A test-only method whose entries look like those of CreateSession.
pub(crate) const REMOVE: &str = "/test.Sessions/Remove";

/// A number of permits that exceeds any test's number of batches.
const ALL: usize = 1 << 24;

/// tonic's default flow-control window, both for a stream and for a connection. One unread stream
/// therefore fills the connection's window too.
const WINDOW: u32 = 1 << 20;

/// A batch that the upstream received.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) path: String,
    /// The request's `:authority`.
    pub(crate) authority: String,
    pub(crate) headers: HeaderMap,
    /// The client ids of its entries, in order.
    pub(crate) clients: Vec<String>,
    /// The request body as received, including the gRPC frame's header.
    pub(crate) body: Bytes,
}

/// A running upstream.
#[derive(Clone)]
pub(crate) struct Upstream {
    pub(crate) address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    batches: Mutex<Vec<Seen>>,
    /// Each permit allows one batch to be answered.
    answers: Semaphore,
    /// The error statuses with which to answer the next batches, in order.
    refusals: Mutex<VecDeque<Status>>,
    /// The message of each successful reply.
    reply: Mutex<Bytes>,
    /// The number of calls that were cancelled before they ended.
    left: AtomicUsize,
    /// The bytes that `Flood` streams have handed to hyper for sending.
    flooded: AtomicUsize,
    /// The task of each accepted connection.
    connections: Mutex<Vec<AbortHandle>>,
}

impl Upstream {
    /// Starts an upstream that answers every batch at once.
    pub(crate) async fn answering() -> Self {
        Self::start(ALL).await
    }

    /// Starts an upstream that holds its replies until [`Upstream::answer`] or
    /// [`Upstream::answer_all`] releases them.
    pub(crate) async fn holding() -> Self {
        Self::start(0).await
    }

    /// Starts an upstream like `answering`, at an address that the test has chosen in advance.
    pub(crate) async fn answering_at(address: SocketAddr) -> Self {
        Self::start_at(address, ALL, WINDOW).await
    }

    /// Starts an upstream like `answering`, with a connection window large enough for 10,000 active
    /// streams. With the default window, h2 would treat that many small frames as an attack.
    pub(crate) async fn for_many_streams() -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into(), ALL, 64 << 20).await
    }

    async fn start(answers: usize) -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into(), answers, WINDOW).await
    }

    async fn start_at(address: SocketAddr, answers: usize, window: u32) -> Self {
        let listener = TcpListener::bind(address).await;
        let listener = listener.expect("loopback has free ports");
        let upstream = Self {
            address: listener.local_addr().expect("it is bound"),
            shared: Arc::new(Shared {
                batches: Mutex::default(),
                answers: Semaphore::new(answers),
                refusals: Mutex::default(),
                reply: Mutex::default(),
                left: AtomicUsize::new(0),
                flooded: AtomicUsize::new(0),
                connections: Mutex::default(),
            }),
        };
        tokio::spawn(accept(listener, window, Arc::clone(&upstream.shared)));
        upstream
    }

    /// Sets the message of all later successful replies to batches.
    pub(crate) fn reply_with(&self, message: Vec<u8>) {
        *lock(&self.shared.reply) = message.into();
    }

    /// Releases the reply to one batch.
    pub(crate) fn answer(&self) {
        self.shared.answers.add_permits(1);
    }

    /// Releases the replies to all held and future batches.
    pub(crate) fn answer_all(&self) {
        self.shared.answers.add_permits(ALL);
    }

    /// Fails one later batch with `status`. Several statuses are used in the order they were
    /// queued.
    pub(crate) fn refuse(&self, status: Status) {
        lock(&self.shared.refusals).push_back(status);
    }

    /// Drops every connection, which aborts the calls in flight.
    pub(crate) fn lose_connections(&self) {
        for connection in lock(&self.shared.connections).drain(..) {
            connection.abort();
        }
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> usize {
        let connections = lock(&self.shared.connections);
        let open = connections.iter().filter(|task| !task.is_finished());
        open.count()
    }

    /// Returns the number of connections accepted since the last `lose_connections`, including
    /// closed ones.
    pub(crate) fn connections_made(&self) -> usize {
        lock(&self.shared.connections).len()
    }

    /// Returns the batches received so far.
    pub(crate) fn batches(&self) -> Vec<Seen> {
        lock(&self.shared.batches).clone()
    }

    /// Waits until at least `count` batches have arrived.
    pub(crate) async fn until_batches(&self, count: usize) {
        until("so many batches reach the upstream", async || {
            self.batches().len() >= count
        })
        .await;
    }

    /// Returns the number of calls that were cancelled before they ended.
    pub(crate) fn left(&self) -> usize {
        self.shared.left.load(Ordering::SeqCst)
    }

    /// Returns the bytes that `Flood` streams have handed to hyper for sending, whether or not they
    /// have been delivered.
    pub(crate) fn flooded(&self) -> usize {
        self.shared.flooded.load(Ordering::SeqCst)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

async fn accept(listener: TcpListener, window: u32, shared: Arc<Shared>) {
    while let Ok((socket, _)) = listener.accept().await {
        socket.set_nodelay(true).expect("a TCP socket");
        let (shared, register) = (Arc::clone(&shared), Arc::clone(&shared));
        let connection = tokio::spawn(async move {
            let service = service_fn(move |request| {
                let shared = Arc::clone(&shared);
                async move { Ok::<_, Infallible>(serve(shared, request).await) }
            });
            // Tests see a connection error through the calls that it fails.
            let _ = http2::Builder::new(TokioExecutor::new())
                .max_concurrent_streams(10_000)
                .initial_stream_window_size(WINDOW)
                .initial_connection_window_size(window)
                .serve_connection(TokioIo::new(socket), service)
                .await;
        });
        lock(&register.connections).push(connection.abort_handle());
    }
}

/// A guard that counts its call as cancelled if it is dropped before `ended` is called.
struct Leaving(Option<Arc<Shared>>);

impl Leaving {
    fn ended(&mut self) {
        self.0 = None;
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        if let Some(shared) = &self.0 {
            shared.left.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Returns whether calls to `path` are recorded and answered without being decoded.
fn is_opaque(path: &str) -> bool {
    path.starts_with("/records.Records/") || path.starts_with("/etcdserverpb.KV/")
}

async fn serve(shared: Arc<Shared>, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let (head, body) = request.into_parts();
    if path == CREATE || path == REMOVE || is_opaque(&path) {
        return create(shared, head, body).await;
    }
    let (frames, answer) = mpsc::unbounded_channel();
    let metadata = echoed(&head.headers);
    match &*path {
        "/test.Streams/Flood" => return flood(shared),
        // These two streams end only when the caller cancels them.
        "/test.Streams/SilentUntilLeft" => {
            let _leaving = Leaving(Some(shared));
            std::future::pending().await
        }
        "/test.Streams/SpeakUntilLeft" => {
            tokio::spawn(speak_until_left(frames, Leaving(Some(shared))));
        }
        "/test.Streams/Echo" => {
            tokio::spawn(echo(body, frames, metadata.clone()));
        }
        "/test.Streams/Count" => {
            tokio::spawn(count(body, frames));
        }
        "/test.Streams/Sum" => {
            tokio::spawn(sum(body, frames));
        }
        "/test.Streams/Upload" => {
            send(&frames, b"go on");
            tokio::spawn(sum(body, frames));
        }
        "/test.Streams/BreakOff" => {
            tokio::spawn(break_off(body, frames));
        }
        "/test.Streams/FailLate" => {
            send(&frames, b"and then");
            end(&frames, trailers(&refusal()));
        }
        "/test.Streams/Fail" => return empty(trailers(&refusal())),
        other => return empty(trailers(&Status::unimplemented(format!("not {other}")))),
    }
    let stream = stream::unfold(answer, async |mut answer| {
        answer.recv().await.map(|frame| (frame, answer))
    });
    let mut response = Response::new(StreamBody::new(stream).boxed());
    *response.headers_mut() = metadata;
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", grpc);
    response
}

async fn create(shared: Arc<Shared>, head: request::Parts, body: Incoming) -> Response<Body> {
    let mut leaving = Leaving(Some(Arc::clone(&shared)));
    let body = body.collect().await.expect("ferry sends whole batches");
    let body = body.to_bytes();
    // A probe is recorded as a batch without entries.
    let whole = if is_cut_short(&body) {
        vec![Bytes::new()]
    } else {
        messages(body.clone())
    };
    let [message] = &whole[..] else {
        panic!("a batch is one message");
    };
    let request = if is_opaque(head.uri.path()) {
        CreateSessionRequest::default()
    } else {
        CreateSessionRequest::decode(&message[..]).expect("a batch is well-formed")
    };
    let clients = request.sessions.into_iter().map(|raw| raw.client_id);
    let authority = head.uri.authority().map(ToString::to_string);
    lock(&shared.batches).push(Seen {
        path: head.uri.path().to_owned(),
        authority: authority.unwrap_or_default(),
        headers: head.headers,
        clients: clients.collect(),
        body,
    });
    let answer = shared.answers.acquire().await.expect("never closed");
    answer.forget();
    leaving.ended();
    let refusal = lock(&shared.refusals).pop_front();
    match refusal {
        Some(status) => empty(trailers(&status)),
        None => reply(Some(&lock(&shared.reply)), &Status::ok("")),
    }
}

/// Returns a response with an optional message, followed by `status` in the trailers.
pub(crate) fn reply(message: Option<&[u8]>, status: &Status) -> Response<Body> {
    let message = message.map(|message| Frame::data(framed(message)));
    let last = Frame::trailers(trailers(status));
    let frames = message.into_iter().chain([last]);
    let stream = stream::iter(frames.map(Ok::<_, io::Error>));
    let mut response = Response::new(StreamBody::new(stream).boxed());
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", grpc);
    response
}

/// Echoes each DATA frame as it arrives, and repeats `metadata` in the trailers.
async fn echo(mut body: Incoming, frames: Frames, metadata: HeaderMap) {
    while let Some(Ok(frame)) = body.frame().await {
        // Skip the empty frame that only ends the caller's stream.
        let says = frame.data_ref().is_some_and(|bytes| !bytes.is_empty());
        if says && frames.send(Ok(frame)).is_err() {
            return;
        }
    }
    let mut last = trailers(&Status::ok(""));
    last.extend(metadata);
    end(&frames, last);
}

/// Sends as many messages as the request's one message has bytes.
async fn count(body: Incoming, frames: Frames) {
    let request = body.collect().await.expect("the request comes whole");
    let [message] = &messages(request.to_bytes())[..] else {
        panic!("one message was to come");
    };
    (0..message.len()).for_each(|place| send(&frames, place.to_string().as_bytes()));
    end(&frames, trailers(&Status::ok("")));
}

/// Replies with one message: the number of messages received, a colon, and their concatenation.
async fn sum(body: Incoming, frames: Frames) {
    let request = body.collect().await.expect("the request comes whole");
    let messages = messages(request.to_bytes());
    let told = format!("{}:", messages.len()).into_bytes();
    send(&frames, &[told, messages.concat()].concat());
    end(&frames, trailers(&Status::ok("")));
}

/// Sends one message, and aborts the response once the request stream has ended.
async fn break_off(body: Incoming, frames: Frames) {
    send(&frames, b"and then");
    // The stream breaks only after everything that the caller sends has arrived.
    let _ = body.collect().await;
    let _ = frames.send(Err(io::Error::other("the upstream breaks off")));
}

/// Returns an endless stream of messages, each produced when hyper can take it.
fn flood(shared: Arc<Shared>) -> Response<Body> {
    let message = framed(&[7; 16 << 10]);
    let messages = stream::repeat_with(move || {
        shared.flooded.fetch_add(message.len(), Ordering::SeqCst);
        Ok(Frame::data(message.clone()))
    });
    let mut response = Response::new(StreamBody::new(messages).boxed());
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", grpc);
    response
}

/// Sends one message, and then nothing until the caller cancels.
async fn speak_until_left(frames: Frames, _leaving: Leaving) {
    send(&frames, b"still there?");
    frames.closed().await;
}

fn send(frames: &Frames, message: &[u8]) {
    // An error means that the caller has cancelled.
    let _ = frames.send(Ok(Frame::data(framed(message))));
}

fn end(frames: &Frames, trailers: HeaderMap) {
    let _ = frames.send(Ok(Frame::trailers(trailers)));
}

/// Returns the status with which the methods `Fail` and `FailLate` fail.
pub(crate) fn refusal() -> Status {
    let mut metadata = tonic::metadata::MetadataMap::new();
    metadata.insert("x-why", "because".parse().expect("a value"));
    let details = Bytes::from_static(&[8, 9, 0, 255]);
    Status::with_details_and_metadata(
        tonic::Code::FailedPrecondition,
        "not now: 100 % of naïve calls",
        details,
        metadata,
    )
}

fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    status
        .add_header(&mut trailers)
        .expect("a status fits into headers");
    trailers
}

/// Returns a Trailers-Only response, which has the status in its headers.
fn empty(mut trailers: HeaderMap) -> Response<Body> {
    let grpc = HeaderValue::from_static("application/grpc");
    trailers.insert("content-type", grpc);
    let body = http_body_util::Empty::new().map_err(|never| match never {});
    let mut response = Response::new(body.boxed());
    *response.headers_mut() = trailers;
    response
}

/// Returns a request's custom metadata: the headers whose names start with `x-`.
fn echoed(headers: &HeaderMap) -> HeaderMap {
    let custom = |(name, _): &(&HeaderName, &HeaderValue)| name.as_str().starts_with("x-");
    let kept = headers.iter().filter(custom);
    kept.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
