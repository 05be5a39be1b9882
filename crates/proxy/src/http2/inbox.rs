//! The part of a body that has arrived and has not been read.
//!
//! `h2` keeps each unread DATA frame by itself, at 256 bytes or more, and a window of small
//! messages would take fifty times its size there. So frames are taken out as they arrive, and the
//! small ones copied together. The sender's window reopens only when they are read.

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

/// A smaller frame is copied. It is a slice that keeps a whole read buffer in memory.
const SMALL: usize = 4 << 10;
/// About so many bytes are copied together.
const JOINED: usize = 16 << 10;

/// The bytes that wait for slow readers, in all inboxes of one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unread(Arc<AtomicUsize>);

impl Unread {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// One stream's body.
#[derive(Debug)]
pub(crate) struct Inbox {
    stream: RecvStream,
    /// The newest frame. Most bodies have no other, and it is never copied.
    last: Option<Bytes>,
    backlog: Option<Box<Backlog>>,
    end: End,
}

/// What came before the newest frame.
#[derive(Debug, Default)]
struct Backlog {
    chunks: VecDeque<Bytes>,
    /// Small frames that came after the chunks.
    joined: BytesMut,
    bytes: usize,
    /// Where these bytes count, and how many do.
    counted: Option<(Unread, usize)>,
}

#[derive(Debug)]
enum End {
    NotYet,
    Trailers(HeaderMap),
    Broken(h2::Error),
    /// Nothing follows the data.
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

    /// Takes all that has arrived, and has `cx` woken for more. Returns whether there was any.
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

    /// Like `fill`, for a reader that is not reading now. Its buffered data counts as `unread`.
    pub(crate) fn park(&mut self, cx: &mut Context<'_>, unread: &Unread) -> bool {
        let has_news = self.fill(cx);
        if let Some(backlog) = &mut self.backlog {
            backlog.counted.get_or_insert_with(|| (unread.clone(), 0));
            backlog.count();
        }
        has_news
    }

    /// Nothing more will be taken from the stream. Unless it has ended by now, it is broken.
    pub(crate) fn close(&mut self) {
        self.fill(&mut Context::from_waker(Waker::noop()));
        if matches!(self.end, End::NotYet) {
            self.end = End::Broken(Reason::CANCEL.into());
        }
    }

    /// An empty frame is kept only if it is all that there is: gRPC ends a call without messages
    /// with one, and servers in Go wait for it.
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

    /// Reads the next part of what has been taken. It is pending if the inbox must be filled first.
    pub(crate) fn pop(&mut self) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let before = self.backlog.as_mut().and_then(|backlog| {
            let is_joined = |last: &mut Bytes| last.len() < SMALL && !backlog.joined.is_empty();
            if let Some(last) = self.last.take_if(is_joined) {
                backlog.push(last);
            }
            backlog.pop()
        });
        if let Some(bytes) = before.or_else(|| self.last.take()) {
            // It fails only for more bytes than have come.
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

    /// Whether the end of the stream has been taken, whatever is unread.
    pub(crate) const fn is_complete(&self) -> bool {
        !matches!(self.end, End::NotYet)
    }

    /// Whether the whole body is here, as one frame or none.
    pub(crate) fn is_whole(&self) -> bool {
        matches!(self.end, End::Over) && self.backlog.is_none()
    }

    /// Whether nothing is left to read.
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
