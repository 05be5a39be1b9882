//! The upstream of the overload benchmark. It has a known capacity, because it serves one batch at
//! a time and takes a fixed time per entry. It counts the entries that it receives.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use ferry_base::proto::mqtt::CreateSessionRequest;
use ferry_wire::frame::framed;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::{
    net::TcpListener,
    time::{Instant, sleep_until},
};

/// The length of a gRPC message's prefix: the compression flag and the message's length.
const HEADER: usize = 5;

/// A running upstream.
#[derive(Clone)]
pub(crate) struct Slow {
    address: SocketAddr,
    work: Arc<Mutex<Work>>,
}

/// The upstream's work so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Work {
    /// The number of entries received.
    pub(crate) entries: u64,
    free_at: Option<Instant>,
    /// How late the last answer was sent, since tokio's timers count whole milliseconds.
    late: Duration,
}

impl Slow {
    /// Starts an upstream that takes `an_entry` for each entry.
    pub(crate) async fn start(an_entry: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("loopback has free ports");
        let slow = Self {
            address: listener.local_addr().expect("it is bound"),
            work: Arc::default(),
        };
        let work = Arc::clone(&slow.work);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let work = Arc::clone(&work);
                let service = service_fn(move |request| {
                    let work = Arc::clone(&work);
                    async move { Ok::<_, Infallible>(serve(work, an_entry, request).await) }
                });
                let connection = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(socket), service);
                tokio::spawn(connection);
            }
        });
        slow
    }

    /// Returns the policy of a sidecar in front of this upstream, with at most `full_batch` entries
    /// per batch.
    pub(crate) fn policy(&self, full_batch: u32) -> String {
        format!(
            "version: 2\nlisten: [{{address: 127.0.0.1:0}}]\nadmin: off\n\
             upstream: {{endpoints: [http://{}]}}\nmethods:\n  \
             - selector: meta.service.mqtt.MqttService/CreateSession\n    \
             batched_field: sessions\n    lift:\n      from: OldCreateSession\n      \
             fields: {{client_id: client_id, session: session}}\n    \
             entry_key: [client_id]\n    on_duplicate_key: keep\n    \
             require: [client_id, session]\n    \
             window: {{max_entries: {full_batch}}}\n",
            self.address
        )
    }

    /// Returns a snapshot of the work so far.
    pub(crate) fn work(&self) -> Work {
        self.work.lock().expect("no holder panics").clone()
    }
}

impl Work {
    /// Queues a batch behind those that came before, and returns when it will be answered.
    fn take(&mut self, entries: usize, an_entry: Duration) -> Instant {
        // Compensate for the timer's delay: had the last answer been on time, ferry would have sent
        // this batch that much earlier.
        let came = Instant::now() - self.late;
        let free_at = self.free_at.unwrap_or(came);
        let takes = an_entry * u32::try_from(entries).expect("a batch is bounded");
        self.entries += entries as u64;
        let done = free_at.max(came) + takes;
        self.free_at = Some(done);
        done
    }
}

type Reply = StreamBody<
    futures_util::stream::Iter<std::array::IntoIter<Result<Frame<Bytes>, Infallible>, 2>>,
>;

async fn serve(
    work: Arc<Mutex<Work>>,
    an_entry: Duration,
    request: Request<Incoming>,
) -> Response<Reply> {
    let body = request.into_body().collect().await;
    let body = body.expect("ferry sends whole batches").to_bytes();
    let (header, message) = body.split_at(HEADER);
    let length = u32::from_be_bytes(header[1..].try_into().expect("four bytes"));
    assert_eq!(length as usize, message.len(), "a batch is one message");
    let batch = CreateSessionRequest::decode(message).expect("a batch is well-formed");
    let done = {
        let mut work = work.lock().expect("no holder panics");
        work.take(batch.sessions.len(), an_entry)
    };
    sleep_until(done).await;
    work.lock().expect("no holder panics").late = done.elapsed();
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [Frame::data(framed(b"")), Frame::trailers(trailers)].map(Ok);
    let mut response = Response::new(StreamBody::new(futures_util::stream::iter(frames)));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", grpc);
    response
}
