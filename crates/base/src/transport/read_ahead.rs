//! A socket wrapper that replays bytes which were already read, and reads ahead during large
//! transfers. The proxy uses this for its connections to both clients and the upstream.
//!
//! ferry reads the first bytes of a connection to detect the client's protocol. Not every kind of
//! socket supports peeking, so [`ReadAhead::with_prefix`] puts those bytes back.
//!
//! h2 reads about one frame at a time, which is 16 KiB. When such a read fills h2's buffer, the
//! wrapper reads 64 KiB at once and hands that out in pieces, since a copy costs less than a system
//! call. A connection that receives only small messages holds no buffer.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The size of a read-ahead, in bytes.
const READ_SIZE: usize = 64 << 10;
/// Read-ahead starts when a read fills a buffer of at least this size, which suggests that more
/// data is waiting.
const LARGE: usize = 4 << 10;

/// A socket that reads ahead during large transfers. Unlike `tokio::io::BufReader`, it frees its
/// buffer in between.
#[derive(Debug)]
pub struct ReadAhead<IO> {
    io: IO,
    /// The prefix, or the bytes that were read ahead. The buffer is not zeroed before a read, which
    /// would cost as much as the read. It is freed once it has been consumed, unless `more` is set.
    bytes: Vec<u8>,
    /// The number of bytes of `bytes` that have been consumed.
    from: usize,
    /// Whether the last read from `io` filled a large buffer. If so, the next one reads ahead.
    more: bool,
}

impl<IO> ReadAhead<IO> {
    /// Wraps `io`.
    pub fn new(io: IO) -> Self {
        Self::with_prefix(Box::default(), io)
    }

    /// Wraps `io`, from which `first` has already been read. Reads return `first` before anything
    /// else.
    pub fn with_prefix(first: Box<[u8]>, io: IO) -> Self {
        Self {
            io,
            bytes: first.into_vec(),
            from: 0,
            more: false,
        }
    }

    /// Copies as many buffered bytes into `buffer` as fit.
    fn take_buffered(&mut self, buffer: &mut ReadBuf<'_>) {
        let len = buffer.remaining().min(self.bytes.len() - self.from);
        buffer.put_slice(&self.bytes[self.from..self.from + len]);
        self.from += len;
        if self.from == self.bytes.len() && !self.more {
            (self.bytes, self.from) = (Vec::new(), 0);
        }
    }
}

impl<IO: AsyncRead + Unpin> ReadAhead<IO> {
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.bytes.clear();
        self.from = 0;
        self.bytes.reserve(READ_SIZE);
        let answer = pin!(self.io.read_buf(&mut self.bytes)).poll(cx);
        self.more = self.bytes.len() >= READ_SIZE;
        if self.bytes.is_empty() {
            self.bytes = Vec::new();
        }
        answer
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for ReadAhead<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.from == this.bytes.len() {
            if !this.more {
                let asked = buffer.remaining();
                ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
                this.more = asked >= LARGE && buffer.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            ready!(this.poll_read_ahead(cx))?;
        }
        this.take_buffered(buffer);
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for ReadAhead<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures_util::FutureExt as _;

    use super::*;

    /// A socket that yields `bytes`, and then returns `Pending`. Records the size of each read.
    #[derive(Debug, Default)]
    struct Having {
        bytes: VecDeque<u8>,
        reads: Vec<usize>,
    }

    impl AsyncRead for Having {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let len = self.bytes.len().min(buffer.remaining());
            self.reads.push(len);
            if len == 0 {
                return Poll::Pending;
            }
            buffer.put_slice(&self.bytes.drain(..len).collect::<Vec<_>>());
            Poll::Ready(Ok(()))
        }
    }

    /// Reads all available bytes, at most `piece` at a time.
    fn read(socket: &mut ReadAhead<Having>, piece: usize) -> Vec<u8> {
        let (mut all, mut some) = (Vec::new(), vec![0; piece]);
        while let Some(len) = socket.read(&mut some).now_or_never() {
            all.extend_from_slice(&some[..len.expect("it has bytes or waits")]);
        }
        all
    }

    fn having(len: usize) -> (ReadAhead<Having>, Vec<u8>) {
        let bytes: Vec<_> = (0..len).map(|n| (n % 251) as u8).collect();
        let socket = ReadAhead::new(Having {
            bytes: bytes.clone().into(),
            ..Having::default()
        });
        (socket, bytes)
    }

    #[test]
    fn a_large_message_is_read_in_few_reads_and_whole() {
        let (mut socket, bytes) = having(300_000);
        assert_eq!(read(&mut socket, 16 << 10), bytes);
        // The first read goes directly into the caller's buffer, and the last one finds nothing.
        assert_eq!(socket.io.reads.len(), 2 + 300_000_usize.div_ceil(READ_SIZE));
    }

    #[test]
    fn what_was_looked_at_is_read_first() {
        let (socket, bytes) = having(5_000);
        let first = Box::from(*b"first");
        let mut socket = ReadAhead::with_prefix(first, socket.io);
        let all = read(&mut socket, 4_096);
        assert_eq!(all, [&b"first"[..], &bytes].concat());
    }

    #[test]
    fn a_connection_with_nothing_large_to_say_keeps_no_memory() {
        let (mut socket, bytes) = having(5_000);
        assert_eq!(read(&mut socket, 8 << 10), bytes);
        assert_eq!(socket.bytes.capacity(), 0);
        let (mut socket, bytes) = having(READ_SIZE + (16 << 10));
        assert_eq!(read(&mut socket, 16 << 10), bytes);
        assert_eq!(socket.bytes.capacity(), 0, "it is all handed on");
    }
}
