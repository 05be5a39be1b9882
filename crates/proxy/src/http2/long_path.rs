//! An in-memory connection with a network delay, for tests of flow control in virtual time.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split},
    sync::mpsc,
    time::{Instant, sleep_until},
};

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(60);

/// Returns a connected pair of sockets with unlimited bandwidth, and a delay of half a
/// [`ROUND_TRIP`] in each direction.
pub(crate) fn long_path() -> (DuplexStream, DuplexStream) {
    let ((near, a), (far, b)) = (duplex(1 << 20), duplex(1 << 20));
    let ((from_a, to_a), (from_b, to_b)) = (split(a), split(b));
    for (mut from, mut to) in [(from_a, to_b), (from_b, to_a)] {
        let (sent, mut on_the_way) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut bytes = vec![0; 64 << 10];
            while let Ok(read @ 1..) = from.read(&mut bytes).await {
                let _ = sent.send((Instant::now() + ROUND_TRIP / 2, bytes[..read].to_vec()));
            }
        });
        tokio::spawn(async move {
            while let Some((arrival, bytes)) = on_the_way.recv().await {
                sleep_until(arrival).await;
                to.write_all(&bytes).await?;
            }
            to.shutdown().await
        });
    }
    (near, far)
}
