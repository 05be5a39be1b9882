//! An in-memory hop between an HTTP/2 client and its server, for tests in virtual time. It counts
//! the client's control frames, and can imitate servers and networks that `h2` is not.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split},
    sync::Mutex,
    time::sleep,
};

use super::frames::{ACK, FRAME_HEADER, FrameHeader, PING, PREFACE, SETTINGS};

#[derive(Debug, Default)]
pub(crate) struct Hop {
    /// The client's PINGs and SETTINGS, without acknowledgements.
    pub(crate) pings: AtomicUsize,
    pub(crate) settings: AtomicUsize,
    /// While this is set, the client's frames are lost.
    pub(crate) is_dead: AtomicBool,
}

impl Hop {
    /// Inserts a hop at the client's end of a path. The server's acknowledgements of SETTINGS are
    /// held for `ack_delay`, and its other frames overtake them.
    pub(crate) fn on(
        (near, far): (DuplexStream, DuplexStream),
        ack_delay: Duration,
    ) -> (Arc<Self>, (DuplexStream, DuplexStream)) {
        let (client, inner) = duplex(1 << 20);
        let (mut from_client, to_client) = split(inner);
        let (mut from_server, mut to_server) = split(near);
        let hop = Arc::<Self>::default();
        let own = Arc::clone(&hop);
        tokio::spawn(async move {
            let mut preface = (&mut from_client).take(PREFACE.into());
            tokio::io::copy(&mut preface, &mut to_server).await?;
            while let Ok((header, frame)) = read_frame(&mut from_client).await {
                match (header.kind, header.flags & ACK) {
                    (PING, 0) => _ = own.pings.fetch_add(1, Relaxed),
                    (SETTINGS, 0) => _ = own.settings.fetch_add(1, Relaxed),
                    _ => {}
                }
                if !own.is_dead.load(Relaxed) {
                    to_server.write_all(&frame).await?;
                }
            }
            to_server.shutdown().await
        });
        tokio::spawn(async move {
            let to_client = Arc::new(Mutex::new(to_client));
            while let Ok((header, frame)) = read_frame(&mut from_server).await {
                let to_client = Arc::clone(&to_client);
                let pass = async move { _ = to_client.lock().await.write_all(&frame).await };
                if (header.kind, header.flags) == (SETTINGS, ACK) && !ack_delay.is_zero() {
                    tokio::spawn(async move {
                        sleep(ack_delay).await;
                        pass.await;
                    });
                } else {
                    pass.await;
                }
            }
        });
        (hop, (client, far))
    }
}

/// Reads one frame. Returns its parsed header, and all its bytes.
async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(FrameHeader, Vec<u8>)> {
    let mut head = [0; FRAME_HEADER];
    from.read_exact(&mut head).await?;
    let header = FrameHeader::of(head);
    let mut frame = head.to_vec();
    frame.resize(FRAME_HEADER + header.length as usize, 0);
    from.read_exact(&mut frame[FRAME_HEADER..]).await?;
    Ok((header, frame))
}
