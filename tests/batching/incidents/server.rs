//! The server of the incident tests. It echoes each request after the time that its `Capacity`
//! specifies, and injects a `Fault` during a given interval.

use std::{
    future::poll_fn,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Request, Response, StatusCode};
use prost::Message;
use tokio::{
    net::UnixListener,
    sync::Semaphore,
    time::{Instant, sleep, sleep_until},
};
use tonic::{Code, Status};

#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) workers: usize,
    pub(super) per_request: Duration,
    pub(super) per_entry: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Every request gets this status.
    Status(Code),
    /// Every request to a batch method gets this status.
    OfBatches(Code),
    /// Every request gets this HTTP status.
    Http(u16),
    /// Requests with several entries get HTTP 413.
    BodyLimit,
    /// Callers switch to a new token. The first batches with it get UNAUTHENTICATED, as if the
    /// server could not check it yet.
    RotatedKey,
    /// Every request takes this long.
    Takes(Duration),
    /// No request is answered until the fault ends.
    Stall,
}

/// The number of batches that `Fault::RotatedKey` denies.
const DENIED_BATCHES: u32 = 6;

#[derive(Message)]
struct Items {
    #[prost(bytes = "vec", repeated, tag = "1")]
    items: Vec<Vec<u8>>,
}

pub(super) struct Server {
    capacity: Capacity,
    workers: Semaphore,
    fault: Option<(Fault, Range<Instant>)>,
    /// The requests that the fault has affected.
    affected: AtomicU32,
}

impl Server {
    pub(super) fn start(
        listener: UnixListener,
        capacity: Capacity,
        fault: Option<(Fault, Range<Instant>)>,
    ) -> Arc<Self> {
        let server = Arc::new(Self {
            capacity,
            workers: Semaphore::new(capacity.workers),
            fault,
            affected: AtomicU32::new(0),
        });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let server = Arc::clone(&shared);
                tokio::spawn(async move {
                    let mut connection = h2::server::handshake(socket).await.unwrap();
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        tokio::spawn(Arc::clone(&server).serve(request, respond));
                    }
                });
            }
        });
        server
    }

    pub(super) fn has_shown_fault(&self) -> bool {
        self.affected.load(Relaxed) > 0
    }

    /// Serves one request. If the request is cancelled, its worker is freed.
    async fn serve(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
    ) {
        let answer = tokio::select! {
            answer = self.answer(request) => answer,
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return,
        };
        match answer {
            Ok(message) => {
                let mut trailers = HeaderMap::new();
                trailers.insert(Status::GRPC_STATUS, 0.into());
                if let Ok(mut body) = respond.send_response(Response::new(()), false) {
                    _ = body.send_data(message, false);
                    _ = body.send_trailers(trailers);
                }
            }
            Err(head) => _ = respond.send_response(head, true),
        }
    }

    async fn answer(&self, request: Request<RecvStream>) -> Result<Bytes, Response<()>> {
        let is_batch = request.uri().path().ends_with("All");
        let (mut stream, mut body) = (request.into_body(), Vec::new());
        while let Some(Ok(bytes)) = stream.data().await {
            _ = stream.flow_control().release_capacity(bytes.len());
            body.extend_from_slice(&bytes);
        }
        let Ok(ferry_wire::frame::Unary::Message(message)) =
            ferry_wire::frame::unary(&body.clone().into())
        else {
            return Err(failure(Code::Internal));
        };
        let entries = if is_batch {
            Items::decode(message).unwrap().items.len() as u32
        } else {
            1
        };
        let mut time = self.capacity.per_request + entries * self.capacity.per_entry;
        if let Some((fault, span)) = &self.fault
            && span.contains(&Instant::now())
            && self.affects(*fault, is_batch, entries)
        {
            self.affected.fetch_add(1, Relaxed);
            match *fault {
                Fault::Status(code) | Fault::OfBatches(code) => return Err(failure(code)),
                Fault::Http(status) => return Err(http_error(status.try_into().unwrap())),
                Fault::BodyLimit => return Err(http_error(StatusCode::PAYLOAD_TOO_LARGE)),
                Fault::RotatedKey => return Err(failure(Code::Unauthenticated)),
                Fault::Takes(long) => time = long,
                Fault::Stall => sleep_until(span.end).await,
            }
        }
        let _worker = self.workers.acquire().await;
        sleep(time).await;
        Ok(body.into())
    }

    fn affects(&self, fault: Fault, is_batch: bool, entries: u32) -> bool {
        match fault {
            Fault::OfBatches(_) => is_batch,
            Fault::BodyLimit => entries > 1,
            Fault::RotatedKey => is_batch && self.affected.load(Relaxed) < DENIED_BATCHES,
            Fault::Status(_) | Fault::Http(_) | Fault::Takes(_) | Fault::Stall => true,
        }
    }
}

fn failure(code: Code) -> Response<()> {
    Status::new(code, "the incident").into_http()
}

fn http_error(status: StatusCode) -> Response<()> {
    Response::builder().status(status).body(()).unwrap()
}
