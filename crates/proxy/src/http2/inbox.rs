//! [`Inbox`], a compact buffer for the part of a request or response body that has arrived but has
//! not been read.
//!
//! `h2` stores each unread DATA frame separately, at a cost of 256 bytes or more. A flow-control
//! window full of tiny messages would take fifty times its size there. The inbox therefore takes
//! frames from `h2` as they arrive, and joins the small ones. The sender's window still reopens
//! only when the data is read.

use std::{
    collections::VecDeque,
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::{Bytes, BytesMut};
use h2::{Reason, RecvStream};
use http::HeaderMap;
use http_body::Frame;

use crate::memory;

/// Frames below this size are copied, since a frame is a slice that keeps a whole read buffer in
/// memory.
const SMALL: usize = 4 << 10;
/// The maximum size of a chunk of joined frames.
const JOINED: usize = 16 << 10;

/// The number of bytes that wait for slow readers, in all inboxes of one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unread(Arc<AtomicUsize>);

impl Unread {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// The receive buffer of one stream.
#[derive(Debug)]
pub(crate) struct Inbox {
    stream: RecvStream,
    /// The newest frame. Most bodies have only one frame, which is then never copied.
    last: Option<Bytes>,
    backlog: Option<Box<Backlog>>,
    end: End,
}

/// The unread data that precedes the newest frame.
#[derive(Debug, Default)]
struct Backlog {
    chunks: VecDeque<Bytes>,
    /// The small frames that follow `chunks`, joined.
    joined: BytesMut,
    bytes: usize,
    /// The connection's counter, and how many of these bytes it includes. Set once the inbox is
    /// parked.
    counted: Option<(Unread, usize)>,
}

#[derive(Debug)]
enum End {
    NotYet,
    Trailers(HeaderMap),
    Broken(h2::Error),
    /// Nothing follows the buffered data.
    Over,
}

impl Inbox {
    pub(crate) const fn new(stream: RecvStream) -> Self {
        Self {
            stream,
            last: None,
            backlog: None,
            end: End::NotYet,
        }
    }

    /// Takes everything that has arrived on the stream, and registers `cx` to be woken for more.
    /// Returns whether anything had arrived.
    pub(crate) fn fill(&mut self, cx: &mut Context<'_>) -> bool {
        let mut has_news = false;
        while matches!(self.end, End::NotYet)
            && let Poll::Ready(data) = self.stream.poll_data(cx)
        {
            has_news = true;
            match data {
                Some(Ok(bytes)) => self.push(bytes),
                Some(Err(error)) => self.end = End::Broken(error),
                None => match self.stream.poll_trailers(cx) {
                    Poll::Ready(Ok(trailers)) => {
                        self.end = trailers.map_or(End::Over, End::Trailers)
                    }
                    Poll::Ready(Err(error)) => self.end = End::Broken(error),
                    Poll::Pending => break,
                },
            }
        }
        has_news
    }

    /// Fills the inbox for a reader that is not reading now, and counts the backlog in `unread`.
    /// Returns whether anything had arrived.
    pub(crate) fn park(&mut self, cx: &mut Context<'_>, unread: &Unread) -> bool {
        let has_news = self.fill(cx);
        if let Some(backlog) = &mut self.backlog {
            backlog.counted.get_or_insert_with(|| (unread.clone(), 0));
            backlog.count();
        }
        has_news
    }

    /// Fills the inbox for the last time. If the stream has not ended yet, the body ends with a
    /// CANCEL error.
    pub(crate) fn close(&mut self) {
        self.fill(&mut Context::from_waker(Waker::noop()));
        if matches!(self.end, End::NotYet) {
            self.end = End::Broken(Reason::CANCEL.into());
        }
    }

    /// Buffers a frame. An empty frame is kept only if there is no other data: a gRPC client ends a
    /// call without messages with one, and Go servers wait for it.
    fn push(&mut self, bytes: Bytes) {
        if bytes.is_empty() && self.has_data() {
            return;
        }
        if let Some(before) = self.last.replace(bytes) {
            self.backlog.get_or_insert_default().push(before);
        }
    }

    fn has_data(&self) -> bool {
        self.last.is_some() || self.backlog.as_ref().is_some_and(|it| it.bytes > 0)
    }

    /// Returns the next buffered frame, and releases its flow-control capacity. Returns `Pending`
    /// if the inbox must be filled first, and registers no waker.
    pub(crate) fn pop(&mut self) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let before = self.backlog.as_mut().and_then(|backlog| {
            let is_joined = |last: &mut Bytes| last.len() < SMALL && !backlog.joined.is_empty();
            if let Some(last) = self.last.take_if(is_joined) {
                backlog.push(last);
            }
            backlog.pop()
        });
        if let Some(bytes) = before.or_else(|| self.last.take()) {
            // This fails only if more bytes are released than were received.
            let _ = self.stream.flow_control().release_capacity(bytes.len());
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        if matches!(self.end, End::NotYet) {
            return Poll::Pending;
        }
        Poll::Ready(match std::mem::replace(&mut self.end, End::Over) {
            End::Trailers(trailers) => Some(Ok(Frame::trailers(trailers))),
            End::Broken(error) => Some(Err(error)),
            End::NotYet | End::Over => None,
        })
    }

    /// Returns whether the end of the stream has arrived, even if data is still unread.
    pub(crate) const fn is_complete(&self) -> bool {
        !matches!(self.end, End::NotYet)
    }

    /// Returns whether the whole body has arrived, as at most one frame and without trailers.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.end, End::Over) && self.backlog.is_none()
    }

    /// Returns whether nothing is left to read.
    pub(crate) fn is_end_stream(&self) -> bool {
        matches!(self.end, End::Over) && !self.has_data()
    }
}

impl Backlog {
    fn push(&mut self, bytes: Bytes) {
        self.bytes += bytes.len();
        let is_small = bytes.len() < SMALL;
        if !self.joined.is_empty() && (!is_small || self.joined.len() + bytes.len() > JOINED) {
            self.chunks.push_back(take(&mut self.joined).freeze());
        }
        match is_small {
            true => self.joined.extend_from_slice(&bytes),
            false => self.chunks.push_back(bytes),
        }
    }

    fn pop(&mut self) -> Option<Bytes> {
        let joined = || (!self.joined.is_empty()).then(|| take(&mut self.joined).freeze());
        let bytes = self.chunks.pop_front().or_else(joined)?;
        self.bytes -= bytes.len();
        self.count();
        Some(bytes)
    }

    /// Updates the connection's counter and the memory budget to the backlog's current size.
    fn count(&mut self) {
        if let Some((unread, counted)) = &mut self.counted {
            memory::recharge(*counted, self.bytes);
            let more = self
                .bytes
                .wrapping_sub(std::mem::replace(counted, self.bytes));
            unread.0.fetch_add(more, Relaxed);
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.bytes = 0;
        self.count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_frames_take_about_their_size_and_keep_no_read_buffer() {
        let (read, unread) = (
            Bytes::from_iter((0..=255).cycle().take(1 << 20)),
            Unread::default(),
        );
        let mut backlog = Backlog::default();
        backlog.counted = Some((unread.clone(), 0));
        for at in (0..read.len()).step_by(8) {
            backlog.push(read.slice(at..at + 8));
        }
        backlog.count();
        assert!(read.is_unique());
        assert_eq!(
            (backlog.chunks.len(), unread.bytes()),
            (read.len() / JOINED - 1, read.len())
        );
        backlog.push(read.slice(..SMALL));
        let all: Vec<_> = std::iter::from_fn(|| backlog.pop()).flatten().collect();
        assert!(all == [&read[..], &read[..SMALL]].concat());
        assert_eq!(unread.bytes(), 0);
    }
}
