//! Reads the whole body of a unary call, up to a bound.
//!
//! A small message comes in one frame, which is used as it is. Only a message that comes in
//! pieces is copied together.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use bytes::{Bytes, BytesMut};
use ferry_layers::wire::frame::{self, HEADER};
use http::HeaderMap;
use http_body::Body;
use tonic::{Code, Status};

use super::incoming_body::IncomingBody;
use crate::{
    call::status,
    clients::{ClientConnection, IncompleteMessage, ReadBudget, header_bytes},
};

/// A first piece smaller than this is copied before it is kept. It is a slice of what the
/// socket read, and would keep all of that in memory.
const SLICE_KEPT: usize = 4 << 10;

/// Why the body could not be read whole.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// It has at least this many bytes, which is more than the bound.
    TooLarge(usize),
    /// The caller broke off.
    Broken,
    /// The rest is no longer waited for.
    Refused(Box<Status>),
}

impl ReadError {
    /// The status that the caller gets; `bound` is the most bytes that a message may have.
    pub(super) fn status(&self, bound: usize) -> Status {
        match self {
            Self::TooLarge(bytes) => status::too_large(bytes - HEADER, bound),
            Self::Broken => Status::new(Code::Cancelled, "the call was aborted"),
            Self::Refused(status) => Status::clone(status),
        }
    }
}

/// A body that is being read.
#[derive(Debug)]
pub(crate) struct BodyReader {
    body: IncomingBody,
    bound: usize,
    /// When the caller gives up.
    pub(super) deadline: Option<Instant>,
    /// Boxed, because nearly all calls come whole, and each of them pays for the size of this
    /// field.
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

    /// How much may be read and decoded for its client at a time.
    pub(crate) fn budget(&self) -> &ReadBudget {
        self.body.from().budget()
    }

    /// Ready with the whole body. `headers` are those of the call, and count as held while it
    /// waits. A compressed message is ready only when it may be decoded too, so that others
    /// are served in between.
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
            // A frame without data holds trailers, which a gRPC request does not have.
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

    /// The body again, from its first byte, for a call that is sent singly. If it has all been read,
    /// it becomes `whole`.
    pub(super) fn into_body(self, whole: Option<Bytes>) -> IncomingBody {
        self.body
            .put_back(whole.unwrap_or_else(|| self.here.whole()))
    }

    /// The body cannot be handed on yet: counts what is here, and times the wait.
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

/// What has come of a body: its first piece as it came, or a copy of several.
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

    /// Copies the first piece, which frees whatever else the socket read along with it.
    fn join(&mut self) {
        let first = std::mem::take(&mut self.first);
        self.joined.extend_from_slice(&first);
    }

    /// The whole body, to be kept until its call is answered.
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
