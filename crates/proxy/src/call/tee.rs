//! Gives one reply to several callers while it arrives.
//!
//! The quickest reader sets the pace. The others read from a buffer, so none holds up another.

use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    fmt,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Wake, Waker, ready},
};

use bytes::Bytes;
use ferry_layers::lock::lock;
use http::{HeaderMap, Response};
use http_body::{Body as _, Frame};
use tonic::{Status, body::Body};

use crate::memory::{self, Charge};

/// A reader loses its call if it falls this far behind, or by this part of the memory budget.
const MAX_LAG_BYTES: usize = 256 << 20;
const MAX_LAG_IN_BUDGET: usize = 4;

/// The responses that callers have yet to take.
#[derive(Default)]
pub(crate) struct Tee(Mutex<Vec<Response<Body>>>);

struct Source {
    body: Body,
    /// The data that some reader has yet to read, and the number of its first chunk.
    chunks: VecDeque<(Bytes, Charge)>,
    first: usize,
    bytes: usize,
    trailers: Option<HeaderMap>,
    /// By reader: the number of its next chunk.
    cursors: BTreeMap<usize, usize>,
    waiting: Arc<Waiting>,
}

/// By reader.
#[derive(Default)]
struct Waiting(Mutex<BTreeMap<usize, Waker>>);

struct Reader {
    source: Arc<Mutex<Source>>,
    id: usize,
}

impl Tee {
    /// The call is cancelled once all of this number of `readers` are gone.
    pub(crate) fn new(headers: &HeaderMap, body: Body, readers: usize) -> Self {
        let source = Arc::new(Mutex::new(Source {
            body,
            chunks: VecDeque::new(),
            first: 0,
            bytes: 0,
            trailers: None,
            cursors: (0..readers).map(|id| (id, 0)).collect(),
            waiting: Arc::default(),
        }));
        let response = |id| {
            let source = Arc::clone(&source);
            let mut response = Response::new(Body::new(Reader { source, id }));
            response.headers_mut().clone_from(headers);
            response
        };
        Self(Mutex::new((0..readers).map(response).collect()))
    }

    pub(crate) fn take(&self) -> Option<Response<Body>> {
        lock(&self.0).pop()
    }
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
            let Some(place) = cursor.checked_sub(self.first) else {
                let why = "the client reads far more slowly than others that share this reply; call again";
                break trailers_of(&Status::unavailable(why));
            };
            if let Some((chunk, _)) = self.chunks.get(place) {
                *cursor += 1;
                return Poll::Ready(Some(Frame::data(chunk.clone())));
            }
            if let Some(trailers) = &self.trailers {
                break trailers.clone();
            }
            lock(&self.waiting.0).insert(reader, waker.clone());
            ready!(self.poll_upstream());
        };
        self.cursors.remove(&reader);
        Poll::Ready(Some(Frame::trailers(trailers)))
    }

    fn poll_upstream(&mut self) -> Poll<()> {
        let all = Waker::from(Arc::clone(&self.waiting));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&all)));
        let frame = frame
            .unwrap_or_else(|| Err(Status::unknown("the upstream's reply has no grpc-status")));
        match frame.map(Frame::into_data) {
            Ok(Ok(chunk)) => {
                self.trim();
                self.bytes += chunk.len();
                // A slice would keep a whole read buffer in memory.
                self.chunks
                    .push_back((Bytes::copy_from_slice(&chunk), Charge::of(chunk.len())));
            }
            Ok(Err(frame)) => self.trailers = frame.into_trailers().ok(),
            Err(status) => self.trailers = Some(trailers_of(&status)),
        }
        Poll::Ready(())
    }

    /// Drops what all have read, and what exceeds the bound.
    fn trim(&mut self) {
        let served = self
            .cursors
            .values()
            .copied()
            .filter(|cursor| *cursor >= self.first);
        let slowest = served.min().unwrap_or(usize::MAX);
        let bound = memory::limit().map_or(MAX_LAG_BYTES, |limit| limit / MAX_LAG_IN_BUDGET);
        while (self.first < slowest || self.bytes > bound.min(MAX_LAG_BYTES))
            && let Some((chunk, _)) = self.chunks.pop_front()
        {
            self.bytes -= chunk.len();
            self.first += 1;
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
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = lock(&self.source).poll_for(self.id, cx.waker());
        frame.map(|frame| frame.map(Ok))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        lock(&self.source).cursors.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    #[tokio::test]
    async fn a_slow_reader_holds_up_no_other() {
        const CHUNK: usize = 1 << 20;
        for (bytes, of_slow) in [
            (3 * CHUNK, (3 * CHUNK, "0")),
            (MAX_LAG_BYTES + 2 * CHUNK, (0, "14")),
        ] {
            let chunks = std::iter::repeat_n(Bytes::from(vec![7; CHUNK]), bytes / CHUNK);
            let frames = chunks
                .map(Frame::data)
                .chain([Frame::trailers(trailers_of(&Status::ok("")))]);
            let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)));
            let tee = Tee::new(&HeaderMap::new(), Body::new(body), 2);
            for (bytes, status) in [(bytes, "0"), of_slow] {
                let read = tee.take().unwrap().collect().await.unwrap();
                assert_eq!(read.trailers().unwrap()["grpc-status"], status);
                assert_eq!(bytes::Buf::remaining(&read.aggregate()), bytes);
            }
            assert!(tee.take().is_none());
        }
    }
}
