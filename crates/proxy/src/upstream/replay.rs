//! Records a streamed request body as it is sent, so that a call which the upstream never processed
//! can be sent again (gRFC A6, "Transparent Retries"). `RequestBody` keeps the recording until the
//! upstream responds.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, LazyLock, Mutex, Weak},
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use ferry_layers::internal::lock;
use http_body::{Body, Frame};

use crate::memory::{Account, Charge};

/// The maximum number of bytes recorded for one call: a message at gRPC's default limit of 4 MiB,
/// plus a margin.
const CALL_BYTES: usize = 5 << 20;
/// The maximum number of bytes recorded for all calls of this process.
const ALL_BYTES: usize = 64 << 20;
/// Frames below this size are copied, since a frame is a slice that keeps a whole read buffer in
/// memory.
const SLICE_BYTES: usize = 4 << 10;
/// The memory overhead that is charged for each frame.
const FRAME_BYTES: usize = 64;

static KEPT: LazyLock<Arc<Account>> = LazyLock::new(Arc::default);

/// The frames that have been read from a body. It holds `None` once a limit was exceeded, the body
/// failed, or `rewind` took the frames. Dropping it stops the recording.
#[derive(Debug)]
pub(super) struct Recording(Mutex<Option<Frames>>);

#[derive(Debug)]
struct Frames {
    frames: Vec<Bytes>,
    charge: Charge,
}

impl Default for Frames {
    fn default() -> Self {
        Self {
            frames: Vec::new(),
            charge: KEPT.open(),
        }
    }
}

impl Recording {
    fn keep(&self, frame: &Bytes) {
        let mut kept = lock(&self.0);
        let Some(own) = &mut *kept else { return };
        let bytes = frame.len() + FRAME_BYTES;
        if own.charge.bytes() + bytes > CALL_BYTES || !own.charge.try_grow(bytes, ALL_BYTES) {
            *kept = None;
            return;
        }
        own.frames.push(match frame.len() < SLICE_BYTES {
            true => Bytes::copy_from_slice(frame),
            false => frame.clone(),
        });
    }
}

/// A body that can be rewound, as long as its [`Recording`] is complete.
#[derive(Debug)]
pub(super) struct Replayable<B> {
    /// The wrapped body; `None` once it has ended.
    body: Option<B>,
    /// The frames to replay before reading on from `body`.
    again: VecDeque<Bytes>,
    recording: Weak<Recording>,
}

impl<B> Replayable<B> {
    pub(super) fn new(body: B) -> Self {
        Self {
            body: Some(body),
            again: VecDeque::new(),
            recording: Weak::new(),
        }
    }

    /// Returns the frames that have been read from the body, and rewound.
    pub(super) fn rewound(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.again.iter()
    }

    /// Starts a new recording of the frames that are read from this point on.
    pub(super) fn record(&mut self) -> Arc<Recording> {
        let recording = Arc::new(Recording(Mutex::new(Some(Frames::default()))));
        self.recording = Arc::downgrade(&recording);
        recording
    }

    /// Rewinds the body to the start of `recording`. Returns `false` if the recording is
    /// incomplete.
    pub(super) fn rewind(&mut self, recording: &Recording) -> bool {
        let Some(mut kept) = lock(&recording.0).take() else {
            return false;
        };
        for frame in kept.frames.drain(..).rev() {
            self.again.push_front(frame);
        }
        true
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Replayable<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let frame = match (this.again.pop_front(), &mut this.body) {
            (Some(bytes), _) => Some(Ok(Frame::data(bytes))),
            (None, Some(body)) => ready!(Pin::new(body).poll_frame(cx)),
            (None, None) => None,
        };
        match (&frame, this.recording.upgrade()) {
            (Some(Ok(frame)), recording) => match (frame.data_ref(), recording) {
                (Some(bytes), Some(recording)) => recording.keep(bytes),
                (Some(_), None) => {}
                (None, _) => this.body = None,
            },
            // The body failed. Discard the recording, so that a partial request is never resent as
            // a complete one.
            (Some(Err(_)), Some(recording)) => *lock(&recording.0) = None,
            (Some(Err(_)), None) => {}
            (None, _) => this.body = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.again.is_empty() && self.body.as_ref().is_none_or(Body::is_end_stream)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn body(sizes: &[usize]) -> Replayable<impl Body<Data = Bytes, Error = Infallible> + Unpin> {
        let frames = sizes.iter().zip(1..);
        let frames = frames.map(|(size, byte)| Ok(Frame::data(Bytes::from(vec![byte; *size]))));
        Replayable::new(StreamBody::new(stream::iter(frames.collect::<Vec<_>>())))
    }

    #[tokio::test]
    async fn a_body_starts_again_however_often_and_wherever_it_was_interrupted() {
        let mut body = body(&[1, 2, 1]);
        for frames in [2, 1, 4] {
            let recording = body.record();
            for _ in 0..frames {
                body.frame().await;
            }
            assert!(body.rewind(&recording));
        }
        assert_eq!(body.collect().await.unwrap().to_bytes(), [1, 2, 2, 3][..]);
    }

    #[tokio::test]
    async fn a_body_past_the_bound_is_passed_on_whole_and_cannot_start_again() {
        let mut body = body(&[CALL_BYTES / 2; 3]);
        let recording = body.record();
        let read = (&mut body).collect().await.unwrap().to_bytes();
        assert_eq!(read.len(), 3 * (CALL_BYTES / 2));
        assert!(!body.rewind(&recording));
    }
}
