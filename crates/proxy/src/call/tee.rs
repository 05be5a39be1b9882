//! Streams one reply to several callers while it is still arriving. The pipeline uses this when the
//! reply to merged equal reads is slow or large.
//!
//! The fastest reader pulls data from the upstream. The others read from a buffer, so no reader
//! blocks another. A reader that falls behind the buffer is *detached*: it makes its own call, and
//! continues from that reply. If the first message is too large to buffer, all readers but one are
//! detached.

mod resume;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker, ready},
};

use bytes::{Buf as _, Bytes};
use ferry_layers::internal::lock;
use ferry_wire::frame::HEADER;
use flate2::Crc;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tonic::{Status, body::Body};

use self::resume::{Prefix, resume};
use crate::memory::{self, Charge, Reading};

/// The most bytes by which a reader may lag before it is detached.
const MAX_LAG_BYTES: usize = 256 << 20;
/// Replaces `MAX_LAG_BYTES` under memory pressure, if the reply is a stream.
const SHORT_LAG_BYTES: usize = 1 << 20;
const ENCODING: &str = "grpc-encoding";

/// A shared reply, held as one response for each caller that has not yet taken its own.
#[derive(Default)]
pub(crate) struct Tee(Mutex<Vec<Response<Reader>>>);

/// The upstream's reply and its buffer, shared by all readers.
struct Source {
    body: Body,
    /// The buffered chunks, which some reader may not have read yet.
    chunks: VecDeque<(Bytes, Charge)>,
    /// The sequence number of the first chunk in `chunks`.
    first: usize,
    bytes: usize,
    trailers: Option<HeaderMap>,
    /// For each attached reader, the sequence number of its next chunk.
    cursors: BTreeMap<usize, usize>,
    waiting: Arc<Waiting>,
    extent: Extent,
    /// The checksum of the data that has been dropped from the buffer. It is updated only while
    /// several readers share the reply.
    dropped: Crc,
    dropped_bytes: usize,
    /// The readers that must make their own calls, and the prefix that each has read.
    detached: BTreeMap<usize, Prefix>,
    on_stream: Option<Box<dyn FnOnce() + Send>>,
}

/// How far the reply has arrived.
enum Extent {
    Headers,
    /// The first message still lacks `missing` bytes. If several readers share it, memory for the
    /// whole message is reserved.
    Message {
        missing: usize,
        _reserved: Reading,
    },
    Stream,
}

/// The wakers of the readers that wait for the upstream, by reader id.
#[derive(Default)]
struct Waiting(Mutex<BTreeMap<usize, Waker>>);

struct Reader {
    source: Arc<Mutex<Source>>,
    id: usize,
    /// The reply to the caller's own call. That call is not sent until this body is polled.
    own: Body,
    is_detached: bool,
}

impl Tee {
    /// Shares `body` among this number of `readers`. The upstream call is cancelled when no
    /// attached reader remains.
    pub(crate) fn new(headers: &HeaderMap, body: Body, readers: usize) -> Self {
        let source = Arc::new(Mutex::new(Source {
            body,
            chunks: VecDeque::new(),
            first: 0,
            bytes: 0,
            trailers: None,
            cursors: (0..readers).map(|id| (id, 0)).collect(),
            waiting: Arc::default(),
            extent: Extent::Headers,
            dropped: Crc::new(),
            dropped_bytes: 0,
            detached: BTreeMap::new(),
            on_stream: None,
        }));
        let response = |id| {
            let source = Arc::clone(&source);
            let mut response = Response::new(Reader {
                source,
                id,
                own: Body::empty(),
                is_detached: false,
            });
            response.headers_mut().clone_from(headers);
            response
        };
        Self(Mutex::new((0..readers).map(response).collect()))
    }

    /// Returns one caller's response. `own` is the caller's own call, which is made only if no
    /// share is left or the reader is detached. `on_stream` is called if the reply has a second
    /// message; only the latest caller's callback is kept.
    pub(crate) fn take<F>(
        &self,
        own: F,
        on_stream: Box<dyn FnOnce() + Send>,
    ) -> impl Future<Output = Response<Body>> + use<F>
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let shared = lock(&self.0).pop();
        async move {
            let Some(mut response) = shared else {
                return own.await;
            };
            let encoding = response.headers().get(ENCODING).cloned();
            let own = stream::once(async { BodyStream::new(after_headers(own.await, encoding)) });
            response.body_mut().own = Body::new(StreamBody::new(own.flatten()));
            lock(&response.body().source).on_stream = Some(on_stream);
            response.map(Body::new)
        }
    }
}

/// Returns the body of `response`, for a caller that has already received headers with this
/// `encoding`. A Trailers-Only response becomes trailers. An HTTP error or an incompatible encoding
/// becomes UNAVAILABLE.
fn after_headers(response: Response<Body>, encoding: Option<HeaderValue>) -> Body {
    let (head, body) = response.into_parts();
    let own = head.headers.get(ENCODING);
    let is_readable = own.is_none_or(|own| own == "identity") || own == encoding.as_ref();
    let trailers = if head.headers.contains_key(Status::GRPC_STATUS) {
        head.headers
    } else if head.status.is_success() && is_readable {
        return body;
    } else {
        trailers_of(&Status::unavailable(
            "the reply is too large to share; call again",
        ))
    };
    ended_with(trailers)
}

fn ended_with(trailers: HeaderMap) -> Body {
    let end = Ok::<_, Status>(Frame::<Bytes>::trailers(trailers));
    Body::new(StreamBody::new(stream::iter([end])))
}

impl fmt::Debug for Tee {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("Tee")
    }
}

impl Wake for Waiting {
    fn wake(self: Arc<Self>) {
        let wakers = std::mem::take(&mut *lock(&self.0));
        wakers.into_values().for_each(Waker::wake);
    }
}

impl Source {
    fn poll_for(&mut self, reader: usize, waker: &Waker) -> Poll<Option<Frame<Bytes>>> {
        let trailers = loop {
            let Some(cursor) = self.cursors.get_mut(&reader) else {
                return Poll::Ready(None);
            };
            if let Some((chunk, _)) = self.chunks.get(*cursor - self.first) {
                *cursor += 1;
                return Poll::Ready(Some(Frame::data(chunk.clone())));
            }
            if let Some(trailers) = &self.trailers {
                break trailers.clone();
            }
            lock(&self.waiting.0).insert(reader, waker.clone());
            ready!(self.poll_upstream(reader));
        };
        self.cursors.remove(&reader);
        Poll::Ready(Some(Frame::trailers(trailers)))
    }

    fn poll_upstream(&mut self, reader: usize) -> Poll<()> {
        let all = Waker::from(Arc::clone(&self.waiting));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&all)));
        let frame = frame
            .unwrap_or_else(|| Err(Status::unknown("the upstream's reply has no grpc-status")));
        match frame.map(Frame::into_data) {
            Ok(Ok(chunk)) => {
                self.extend(&chunk, reader);
                self.trim();
                let unreserved = if self.is_stream() { chunk.len() } else { 0 };
                self.bytes += chunk.len();
                // Copy the chunk, since a slice would keep a whole read buffer in memory.
                self.chunks
                    .push_back((Bytes::copy_from_slice(&chunk), Charge::of(unreserved)));
            }
            Ok(Err(frame)) => self.trailers = frame.into_trailers().ok(),
            Err(status) => self.trailers = Some(trailers_of(&status)),
        }
        Poll::Ready(())
    }

    const fn is_stream(&self) -> bool {
        matches!(self.extent, Extent::Stream)
    }

    /// Updates `extent` for a `chunk` that `reader` has fetched. Detaches the other readers if the
    /// first message cannot be buffered.
    fn extend(&mut self, chunk: &[u8], reader: usize) {
        if matches!(self.extent, Extent::Headers) && !chunk.is_empty() {
            let Some(mut length) = chunk.get(1..HEADER) else {
                // The chunk is too short to hold the message's length, so apply a stream's memory
                // limits. `on_stream` is then never called for this reply.
                self.extent = Extent::Stream;
                return;
            };
            let missing = HEADER + length.get_u32() as usize;
            let mut reserved = Reading::default();
            if self.cursors.len() > 1 && (missing > MAX_LAG_BYTES || !reserved.reserve(missing)) {
                self.detach(|id, _| id != reader);
            }
            self.extent = Extent::Message {
                missing,
                _reserved: reserved,
            };
        }
        match &mut self.extent {
            Extent::Message { missing, .. } if chunk.len() <= *missing => *missing -= chunk.len(),
            Extent::Message { .. } => {
                self.extent = Extent::Stream;
                for (chunk, charge) in &mut self.chunks {
                    charge.grow(chunk.len());
                }
                if let Some(on_stream) = self.on_stream.take() {
                    on_stream();
                }
            }
            Extent::Headers | Extent::Stream => {}
        }
    }

    /// Drops the chunks that all readers have read. While the buffer exceeds its limit, also drops
    /// unread chunks, and detaches the readers that needed them.
    fn trim(&mut self) {
        let slowest = |source: &Self| source.cursors.values().copied().min().unwrap_or(usize::MAX);
        let is_short = self.is_stream() && memory::max_bufferable_bytes() < SHORT_LAG_BYTES;
        let bound = if is_short {
            SHORT_LAG_BYTES
        } else {
            MAX_LAG_BYTES
        };
        while (self.first < slowest(self) || self.bytes > bound)
            && let Some((chunk, _)) = self.chunks.pop_front()
        {
            let first = self.first;
            self.detach(|_, cursor| cursor == first);
            if self.cursors.len() > 1 {
                self.dropped.update(&chunk);
                self.dropped_bytes += chunk.len();
            }
            self.bytes -= chunk.len();
            self.first += 1;
        }
    }

    /// Detaches the readers for which `is_meant(id, cursor)` holds. They must have read exactly the
    /// data that has been dropped so far.
    fn detach(&mut self, is_meant: impl Fn(usize, usize) -> bool) {
        let read = Prefix {
            bytes: self.dropped_bytes,
            checksum: self.dropped.sum(),
        };
        for (id, _) in self
            .cursors
            .extract_if(.., |id, cursor| is_meant(*id, *cursor))
        {
            self.detached.insert(id, read);
            self.waiting.wake_by_ref();
        }
    }
}

fn trailers_of(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    _ = status.add_header(&mut trailers);
    trailers
}

impl http_body::Body for Reader {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if !this.is_detached {
            let mut source = lock(&this.source);
            let Some(read) = source.detached.remove(&this.id) else {
                return source
                    .poll_for(this.id, cx.waker())
                    .map(|frame| frame.map(Ok));
            };
            this.own = resume(std::mem::take(&mut this.own), read);
            this.is_detached = true;
        }
        Pin::new(&mut this.own).poll_frame(cx)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut source = lock(&self.source);
        source.cursors.remove(&self.id);
        if source.cursors.is_empty() {
            // Detached readers must not keep the shared call and its buffer.
            source.body = Body::empty();
            source.chunks.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn a_slow_reader_holds_up_no_other() {
        const CHUNK: usize = 1 << 20;
        const HUGE: usize = MAX_LAG_BYTES + 2 * CHUNK;
        for (message, bytes, of_slow) in [
            (3 * CHUNK, 3 * CHUNK, (3 * CHUNK, "0")),
            (CHUNK, 3 * CHUNK, (3 * CHUNK, "0")),
            (CHUNK, HUGE, (0, "5")),
            (HUGE, HUGE, (0, "5")),
        ] {
            let mut chunk = vec![0; CHUNK];
            chunk[1..HEADER].copy_from_slice(&((message - HEADER) as u32).to_be_bytes());
            let frames = std::iter::repeat_n(Bytes::from(chunk), bytes / CHUNK)
                .map(Frame::data)
                .chain([Frame::trailers(trailers_of(&Status::ok("")))]);
            let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)));
            let tee = Tee::new(&HeaderMap::new(), Body::new(body), 2);
            let (stream_tx, streams) = mpsc::channel();
            for (bytes, status) in [(bytes, "0"), of_slow] {
                let own = async { Status::not_found("its own call").into_http() };
                let stream_tx = stream_tx.clone();
                let response = tee.take(own, Box::new(move || stream_tx.send(()).unwrap()));
                let read = response.await.collect().await.unwrap();
                assert_eq!(read.trailers().unwrap()["grpc-status"], status);
                assert_eq!(read.aggregate().remaining(), bytes);
            }
            assert_eq!(streams.try_recv().is_ok(), message < bytes);
        }
    }

    #[tokio::test]
    async fn a_reader_far_behind_goes_on_with_an_equal_reply() {
        const BYTES: usize = MAX_LAG_BYTES + (4 << 20);
        let reply = |byte: u8, chunk: usize| {
            let frames = std::iter::repeat_n(Bytes::from(vec![byte; chunk]), BYTES / chunk)
                .map(Frame::data)
                .chain([Frame::trailers(trailers_of(&Status::ok("")))]);
            Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Status>))))
        };
        let tee = Tee::new(&HeaderMap::new(), reply(0, 1 << 20), 3);
        let mut readers = Vec::new();
        for byte in [0, 0, 1] {
            let own = std::future::ready(Response::new(reply(byte, 4 << 20)));
            let mut body = tee.take(own, Box::new(|| {})).await.into_body();
            body.frame().await.unwrap().unwrap();
            readers.push(body);
        }
        let rest = BYTES - (1 << 20);
        for (body, (bytes, status)) in
            readers
                .into_iter()
                .zip([(rest, "0"), (rest, "0"), (0, "14")])
        {
            let read = body.collect().await.unwrap();
            assert_eq!(read.trailers().unwrap()["grpc-status"], status);
            assert_eq!(read.aggregate().remaining(), bytes);
        }
    }
}
