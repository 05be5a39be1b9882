//! A connection that ends only when its other end has hung up as well.
//!
//! When a connection is closed while data arrives that nobody has read, the system
//! resets it, and the other end loses what it has not read yet. HTTP/2 clients send something
//! for much of what they read (a PING, a WINDOW_UPDATE), and a node that shuts down is still
//! sent appends. So the last answers would be lost, to writes that were made. An end that
//! has died never hangs up, so the wait for it is limited.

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

/// Bytes that are read and thrown away at a time, how often in one turn, and the pause before the
/// next turn: an end that never stops sending must not keep the thread from others. So it is held up,
/// and yet all that an end that means well has under way is read in a fraction of a second.
const DISCARD_BYTES: usize = 4 << 10;
const DISCARDS: usize = 16;
const DISCARD_PAUSE: Duration = Duration::from_millis(1);
/// What an end that floods may send before it is hung up on all the same. One that means well has at
/// most a receive window's worth under way, and the largest, that of a node's peers, is half of this.
const DISCARD_MAX: usize = 32 << 20;

/// A socket whose shutdown waits for the other end to hang up.
pub struct GracefulClose<S> {
    socket: S,
    is_shut: bool,
    /// Bytes that were thrown away.
    discarded: usize,
    /// Until it may go on throwing bytes away.
    pause: Option<Pin<Box<Sleep>>>,
    /// How long the other end may take to hang up.
    close_timeout: Duration,
    /// Runs from the first poll of the shutdown.
    limit: Option<Pin<Box<Sleep>>>,
}

impl<S> GracefulClose<S> {
    /// Wraps `socket`, whose close may take `close_timeout`.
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
                // An end that resets the connection has hung up, too.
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
        // Long enough to take all that an end which means well may have under way.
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
        // More than there is room for, unless somebody reads it.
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
