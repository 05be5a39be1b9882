//! Reads the whole body of a unary call, up to a size limit, so that the dispatcher can inspect it.
//!
//! A large body that arrives in one frame is used without a copy. A body in several frames is
//! copied into one buffer, and a small one is copied so that it does not keep the socket's read
//! buffer alive.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use bytes::{Bytes, BytesMut};
use ferry_wire::frame::{self, HEADER};
use http::HeaderMap;
use http_body::Body;
use tonic::{Code, Status};

use super::incoming_body::IncomingBody;
use crate::{
    call::status,
    clients::{ClientConnection, IncompleteMessage, ReadBudget, header_bytes},
};

/// A first frame below this size, in bytes, is copied before it is kept. It is a slice of the
/// socket's read buffer, and would keep that whole buffer in memory.
const SLICE_KEPT: usize = 4 << 10;

/// The reason why a body could not be read to its end.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The body has at least this many bytes, which exceeds the limit.
    TooLarge(usize),
    /// The caller reset the stream, or the connection failed.
    Broken,
    /// ferry stopped waiting for the rest, because of a timeout, a guard or a lack of memory.
    Refused(Box<Status>),
}

impl ReadError {
    /// Returns the status for the caller. `bound` is the maximum message size, in bytes.
    pub(super) fn status(&self, bound: usize) -> Status {
        match self {
            Self::TooLarge(bytes) => status::too_large(bytes - HEADER, bound),
            Self::Broken => Status::new(Code::Cancelled, "the call was aborted"),
            Self::Refused(status) => Status::clone(status),
        }
    }
}

/// Collects the frames of a body until it is complete.
#[derive(Debug)]
pub(crate) struct BodyReader {
    body: IncomingBody,
    bound: usize,
    /// The caller's deadline.
    pub(super) deadline: Option<Instant>,
    /// The memory accounting and the timeout of a body that has had to wait. Boxed, because nearly
    /// all bodies arrive at once, and the field's size adds to every call.
    incomplete: Option<Box<IncompleteMessage>>,
    here: BodyBuffer,
}

impl BodyReader {
    pub(crate) fn new(body: IncomingBody, bound: usize, deadline: Option<Instant>) -> Self {
        Self {
            body,
            bound,
            deadline,
            incomplete: None,
            here: BodyBuffer::default(),
        }
    }

    pub(super) fn from(&self) -> &Arc<ClientConnection> {
        self.body.from()
    }

    /// Returns the budget that limits how much the call's connection may read and decompress in one
    /// poll.
    pub(crate) fn budget(&self) -> &ReadBudget {
        self.body.from().budget()
    }

    /// Reads the body, and resolves once it is complete. The call's `headers` count towards the
    /// client's unfinished bytes during any wait.
    ///
    /// A compressed message also waits until the budget allows decompressing it, so that other
    /// clients are served in between.
    pub(crate) fn poll_whole(
        &mut self,
        cx: &mut Context<'_>,
        headers: &HeaderMap,
    ) -> Poll<Result<Bytes, ReadError>> {
        loop {
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                Poll::Ready(Some(Err(_))) => return Poll::Ready(Err(ReadError::Broken)),
                Poll::Ready(None) => break,
                Poll::Pending => return self.poll_wait(cx, headers),
            };
            // A frame without data holds trailers. gRPC requests have none, so ignore it.
            if let Ok(piece) = frame.into_data() {
                self.here.add(piece);
            }
            let have = self.here.bytes().len();
            if have > self.bound {
                return Poll::Ready(Err(ReadError::TooLarge(have)));
            }
            if self.body.is_end_stream() {
                break;
            }
        }
        if frame::is_compressed(self.here.bytes()) && !self.budget().may_decode() {
            cx.waker().wake_by_ref();
            return self.poll_wait(cx, headers);
        }
        Poll::Ready(Ok(std::mem::take(&mut self.here).kept()))
    }

    /// Returns the body from its first byte, for a call that is sent outside any batch. If
    /// `poll_whole` has taken the bytes, pass them or their replacement as `whole`.
    pub(super) fn into_body(self, whole: Option<Bytes>) -> IncomingBody {
        self.body
            .put_back(whole.unwrap_or_else(|| self.here.whole()))
    }

    /// Charges the bytes received so far to the client, and waits for more. Resolves only with an
    /// error, if the wait times out or the client holds too much.
    fn poll_wait(
        &mut self,
        cx: &mut Context<'_>,
        headers: &HeaderMap,
    ) -> Poll<Result<Bytes, ReadError>> {
        if self.here.first.len() < SLICE_KEPT {
            self.here.join();
        }
        let (from, deadline) = (self.body.from(), self.deadline);
        let new = || {
            Box::new(IncompleteMessage::new(
                from,
                header_bytes(headers),
                deadline,
            ))
        };
        let incomplete = self.incomplete.get_or_insert_with(new);
        let here = self.here.joined.capacity() + self.here.first.len();
        incomplete
            .poll(cx, here)
            .map(|status| Err(ReadError::Refused(Box::new(status))))
    }
}

/// The part of a body that has arrived: either its first frame without a copy, or a copy of all
/// frames so far.
#[derive(Debug, Default)]
pub(super) struct BodyBuffer {
    first: Bytes,
    joined: BytesMut,
}

impl BodyBuffer {
    pub(super) fn bytes(&self) -> &[u8] {
        match self.joined.is_empty() {
            true => &self.first,
            false => &self.joined,
        }
    }

    pub(super) fn add(&mut self, piece: Bytes) {
        if self.bytes().is_empty() {
            self.first = piece;
        } else {
            self.join();
            self.joined.extend_from_slice(&piece);
        }
    }

    /// Moves the first frame into `joined`. The copy releases the socket's read buffer, of which
    /// the frame was a slice.
    fn join(&mut self) {
        let first = std::mem::take(&mut self.first);
        self.joined.extend_from_slice(&first);
    }

    /// Returns the whole body in a form that can be kept until the call is answered. A small frame
    /// is copied; see `SLICE_KEPT`.
    fn kept(self) -> Bytes {
        match self.joined.is_empty() && self.first.len() < SLICE_KEPT {
            true => Bytes::copy_from_slice(&self.first),
            false => self.whole(),
        }
    }

    pub(super) fn whole(self) -> Bytes {
        match self.joined.is_empty() {
            true => self.first,
            false => self.joined.freeze(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_waits_keeps_nothing_else_that_was_read_with_it() {
        let read = Bytes::from(vec![7; 16 << 10]);
        let mut body = BodyBuffer::default();
        body.add(read.slice(..40));
        let kept = body.kept();
        assert_eq!(kept, [7; 40][..]);
        assert!(read.is_unique(), "the rest is still in use");
    }
}
