//! A TCP relay that tests put in front of a server. It can delay bytes, hold them, or silently stop
//! relaying its existing connections.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

use crate::support::served::ANY;

#[derive(Clone)]
pub(super) struct Hop {
    pub(super) address: SocketAddr,
    made: Arc<AtomicUsize>,
    /// Connections are numbered from 0, and those below this number relay nothing.
    held: watch::Sender<usize>,
}

impl Hop {
    /// Starts a hop in front of `server`, which delays bytes by `delay` in each direction.
    pub(super) async fn before(server: SocketAddr, delay: Duration) -> Self {
        let listener = TcpListener::bind(ANY).await.unwrap();
        let hop = Self {
            address: listener.local_addr().unwrap(),
            made: Arc::default(),
            held: watch::Sender::new(0),
        };
        let own = hop.clone();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let number = own.made.fetch_add(1, SeqCst);
                let far = TcpStream::connect(server).await.unwrap();
                let [near, far] = [near, far].map(|socket| {
                    socket.set_nodelay(true).unwrap();
                    socket.into_split()
                });
                for (from, to) in [(near.0, far.1), (far.0, near.1)] {
                    tokio::spawn(pass(from, to, delay, (number, own.held.subscribe())));
                }
            }
        });
        hop
    }

    pub(super) fn connections(&self) -> usize {
        self.made.load(SeqCst)
    }

    /// Stops relaying the existing connections, but leaves them open. New connections work.
    pub(super) fn forget(&self) {
        self.held.send_replace(self.connections());
    }

    /// Holds all bytes, as a paused server would, or releases them.
    pub(super) fn pause(&self, is_paused: bool) {
        self.held
            .send_replace(if is_paused { usize::MAX } else { 0 });
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    delay: Duration,
    (number, mut held): (usize, watch::Receiver<usize>),
) -> std::io::Result<()> {
    let (sent, mut on_the_way) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut bytes = vec![0; 64 << 10];
        while let Ok(read @ 1..) = from.read(&mut bytes).await {
            let _ = sent.send((Instant::now() + delay, bytes[..read].to_vec()));
        }
    });
    while let Some((arrival, bytes)) = on_the_way.recv().await {
        sleep_until(arrival).await;
        let _ = held.wait_for(|below| number >= *below).await;
        to.write_all(&bytes).await?;
    }
    Ok(())
}
