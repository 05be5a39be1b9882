//! A socket whose first bytes can be put back, and that is read ahead where that pays.
//!
//! ferry looks at the first bytes of a connection to tell what the client speaks. Not every
//! kind of socket can be peeked at, so these bytes are read and then put back in front.
//!
//! The HTTP/2 machine asks for one frame at a time, 16 KiB. Where more of a large message is
//! waiting, more is read at once and handed to the machine piece by piece: a copy costs less
//! than a read. A connection that has nothing large to say keeps no memory for this.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// How many bytes are read at once.
const READ_SIZE: usize = 64 << 10;
/// If a read of at least this size was filled, there is more to read.
const LARGE: usize = 4 << 10;

/// A socket that is read ahead where that pays. (`tokio::io::BufReader` would keep its buffer
/// for as long as the connection lives.)
#[derive(Debug)]
pub struct ReadAhead<IO> {
    io: IO,
    /// What was read. It is not filled with zeros first, which would cost as much as the read.
    /// Without memory if nothing is left of it, and the last read was not filled.
    bytes: Vec<u8>,
    /// How much of it has been handed on.
    from: usize,
    /// The last read was filled.
    more: bool,
}

impl<IO> ReadAhead<IO> {
    /// Wraps `io`.
    pub fn new(io: IO) -> Self {
        Self::with_prefix(Box::default(), io)
    }

    /// A socket of which `first` has already been read.
    pub fn with_prefix(first: Box<[u8]>, io: IO) -> Self {
        Self {
            io,
            bytes: first.into_vec(),
            from: 0,
            more: false,
        }
    }

    /// Hands on what has been read, as far as `buffer` has room.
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

    /// Has these bytes, notes how much each read took, and then is pending.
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

    /// Reads what is there in pieces of `piece`.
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
        // The first read is the machine's own, and the last one finds nothing.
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
