//! A lingering close: shuts down a socket's write side, and then discards input until the peer
//! closes too. The proxy and the store's nodes use this for the connections that they accept.
//!
//! If data arrives on a closed socket, or is still unread when it closes, the kernel resets the
//! connection, and the peer loses whatever it has not read yet. Such data is common: HTTP/2 clients
//! react to replies with a PING or a WINDOW_UPDATE, and a node that shuts down still receives Raft
//! appends. A plain close could therefore lose the last replies, even to writes that were applied.
//! A dead peer never closes, so the wait has a timeout.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use tonic::transport::server::Connected;

/// Input is discarded in rounds of `DISCARDS` reads of up to `DISCARD_BYTES` each, with
/// `DISCARD_PAUSE` between rounds. This throttles a peer that never stops sending, so that it
/// cannot monopolize the thread. A well-behaved peer's data in flight is still read within a
/// fraction of a second.
const DISCARD_BYTES: usize = 4 << 10;
const DISCARDS: usize = 16;
const DISCARD_PAUSE: Duration = Duration::from_millis(1);
/// The socket closes without waiting further once it has discarded more than this many bytes. A
/// well-behaved peer has at most one receive window in flight, and the largest window, that between
/// the store's nodes, is half of this.
const DISCARD_MAX: usize = 32 << 20;

/// A socket whose shutdown waits for the peer to close the connection.
pub struct GracefulClose<S> {
    socket: S,
    /// Whether the write side has been shut down.
    is_shut: bool,
    /// The number of bytes discarded so far.
    discarded: usize,
    /// The pause until the next round of discarding.
    pause: Option<Pin<Box<Sleep>>>,
    /// How long the shutdown waits for the peer to close.
    close_timeout: Duration,
    /// The timer for `close_timeout`, which starts at the first poll of the shutdown.
    limit: Option<Pin<Box<Sleep>>>,
}

impl<S> GracefulClose<S> {
    /// Wraps `socket`. A shutdown will take at most `close_timeout`.
    pub const fn new(socket: S, close_timeout: Duration) -> Self {
        Self {
            socket,
            is_shut: false,
            discarded: 0,
            pause: None,
            close_timeout,
            limit: None,
        }
    }
}

impl<S> Connected for GracefulClose<S> {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl<S: AsyncRead + Unpin> AsyncRead for GracefulClose<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for GracefulClose<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let close_timeout = self.close_timeout;
        let limit = self
            .limit
            .get_or_insert_with(|| Box::pin(sleep(close_timeout)));
        if limit.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Ok(()));
        }
        if !self.is_shut {
            ready!(Pin::new(&mut self.socket).poll_shutdown(cx))?;
            self.is_shut = true;
        }
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            let mut buffer = [0; DISCARD_BYTES];
            for _ in 0..DISCARDS {
                let mut buffer = ReadBuf::new(&mut buffer);
                let read = ready!(Pin::new(&mut self.socket).poll_read(cx, &mut buffer));
                self.discarded += buffer.filled().len();
                // A read error, such as a reset, also means that the peer has closed.
                if read.is_err() || buffer.filled().is_empty() || self.discarded > DISCARD_MAX {
                    return Poll::Ready(Ok(()));
                }
            }
            self.pause = Some(Box::pin(sleep(DISCARD_PAUSE)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _, duplex},
        time::timeout,
    };

    use super::*;

    const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

    #[tokio::test(start_paused = true)]
    async fn a_connection_whose_other_end_has_died_is_given_up() {
        let (socket, _other) = duplex(64);
        let mut closing = GracefulClose::new(socket, CLOSE_TIMEOUT);
        closing.write_all(b"answer").await.unwrap();
        let gone = timeout(2 * CLOSE_TIMEOUT, closing.shutdown()).await;
        gone.expect("it is waited for no longer").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_whose_other_end_never_stops_sending_is_given_up_soon() {
        let (socket, mut other) = duplex(64 << 10);
        // Long enough to discard `DISCARD_MAX` bytes.
        let mut closing = GracefulClose::new(socket, 2 * CLOSE_TIMEOUT);
        let floods = async {
            let mut sent = 0;
            while sent < 2 * DISCARD_MAX && other.write_all(&[0; 1 << 10]).await.is_ok() {
                sent += 1 << 10;
            }
            sent
        };
        let closes = async move { closing.shutdown().await.unwrap() };
        let (sent, ()) = tokio::join!(floods, closes);
        assert!(sent <= DISCARD_MAX + (128 << 10), "{sent}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_kept_until_the_other_end_has_heard_all_and_hangs_up() {
        let (socket, mut other) = duplex(64);
        let mut closing = GracefulClose::new(socket, CLOSE_TIMEOUT);
        closing.write_all(b"answer").await.unwrap();
        let mut leaving = Box::pin(closing.shutdown());
        assert!(futures_util::poll!(&mut leaving).is_pending());
        // This exceeds the pipe's capacity, so the write finishes only if the shutdown reads it.
        let sent = async { other.write_all(&[0; 1 << 10]).await.unwrap() };
        tokio::select! {
            _ = &mut leaving => panic!("it was not heard yet"),
            () = sent => {}
        }
        let mut heard = Vec::new();
        other.read_to_end(&mut heard).await.unwrap();
        assert_eq!(heard, b"answer");
        assert!(futures_util::poll!(&mut leaving).is_pending());
        drop(other);
        leaving.await.unwrap();
    }
}
