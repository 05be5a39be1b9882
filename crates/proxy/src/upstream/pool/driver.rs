//! The task that drives one connection to an upstream, spawned by `Connection::open`. It does the
//! socket IO, sizes the flow-control windows, releases delayed resets, and detects when the
//! upstream sends GOAWAY or dies.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use ferry_base::telemetry::LogLimit;
use ferry_layers::internal::lock;
use h2::Reason;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

use super::{
    connection::ConnectionState,
    keep_alive::KeepAlive,
    liveness::{Liveness, Look, Probe},
    resets::Barrier,
};
use crate::{
    connected::Connected,
    http2::{GoAway, Windows},
};

const LOG_EVERY: Duration = Duration::from_secs(10);
const SILENT: &str = "it no longer answers PINGs";

/// The connection's state, the upstream's name, and the callback for when the connection closes to
/// new calls.
pub(super) type Owner = (Arc<ConnectionState>, Arc<str>, Box<dyn Fn() + Send>);

pub(super) struct Driver<IO> {
    machine: h2::client::Connection<IO, Bytes>,
    windows: Windows,
    barrier: Barrier,
    liveness: Liveness,
    /// The timer for liveness ticks. `Liveness` measures time in ticks, so a stall of this process
    /// counts as only one period.
    looks: Interval,
    keep_alive: Option<Arc<KeepAlive>>,
    state: Arc<ConnectionState>,
    upstream: Arc<str>,
    ended: Box<dyn Fn() + Send>,
    /// The number of keepalive PINGs that all clients had sent by the last liveness tick.
    keepalives: u64,
    /// Whether the handshake has completed.
    is_open: bool,
    /// The last GOAWAY that was handled.
    go_away: Option<GoAway>,
    /// Whether the last poll only yielded.
    has_yielded: bool,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Driver<IO> {
    pub(super) fn new(
        machine: h2::client::Connection<IO, Bytes>,
        windows: Windows,
        barrier: Barrier,
        keep_alive: Option<Arc<KeepAlive>>,
        (state, upstream, ended): Owner,
    ) -> Self {
        let liveness = Liveness::new(keep_alive.as_deref().map(KeepAlive::time));
        let mut looks = interval_at(Instant::now() + liveness.period(), liveness.period());
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            machine,
            windows,
            barrier,
            liveness,
            looks,
            keep_alive,
            state,
            upstream,
            ended,
            keepalives: Connected::keepalives(),
            is_open: false,
            go_away: None,
            has_yielded: false,
        }
    }

    /// Records that the handshake has completed. From then on the driver checks liveness, and calls
    /// `ended` when it closes the connection.
    pub(super) fn on_open(&mut self) {
        self.is_open = true;
        self.looks.reset();
    }

    fn on_go_away(&mut self, go_away: GoAway) {
        static LOG: Mutex<LogLimit> = Mutex::new(LogLimit::NEW);
        let upstream = &self.upstream;
        if go_away.reason == Reason::NO_ERROR {
            tracing::debug!(%upstream, cause = %go_away, "an upstream closes a connection");
        } else if let Some(connections) = lock(&LOG).count(1, Instant::now(), LOG_EVERY) {
            let what = "an upstream closed a connection with an error";
            tracing::warn!(%upstream, cause = %go_away, connections, "{what}");
        }
        if let Some((keep_alive, used)) = self.keep_alive.as_ref().zip(self.liveness.written()) {
            keep_alive.on_go_away(used, &go_away);
        }
        self.go_away = Some(go_away);
        self.close();
    }

    /// Returns whether a client that may have a call on this connection has sent a keepalive PING
    /// since the last tick. That is a pinned client, or any client while the connection carries
    /// other calls, such as a shared batch.
    fn take_keepalive(&mut self) -> bool {
        let state = &self.state;
        let of_pinned = state.clients.take_keepalive();
        let before = std::mem::replace(&mut self.keepalives, Connected::keepalives());
        let carries_others = state.carried.load(Relaxed) > state.pinned_calls.load(Relaxed);
        of_pinned || carries_others && self.keepalives != before
    }

    /// Runs one liveness tick, and sends any probe that is due. Returns `false` if the upstream is
    /// dead.
    fn look(&mut self, cx: &Context<'_>, (bytes, messages): (u64, u64)) -> bool {
        let look = Look {
            bytes,
            messages,
            carries: self.state.carried.load(Relaxed) > 0,
            has_new_call: self.state.has_new_call.swap(false, Relaxed),
            has_keepalive: self.take_keepalive(),
            is_pinging: self.windows.is_pinging(),
            written: self.keep_alive.as_deref().map(KeepAlive::time),
        };
        match self.liveness.look(look) {
            None => {}
            Some(Probe::Settings) => {
                self.windows.send_settings(&mut self.machine);
                cx.waker().wake_by_ref();
            }
            Some(Probe::Ping) => self.windows.ping(),
            Some(Probe::Dead) => return false,
        }
        true
    }
}

impl<IO> Driver<IO> {
    fn close(&self) {
        if self.state.close() && self.is_open {
            (self.ended)();
        }
    }
}

impl<IO> Drop for Driver<IO> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Future for Driver<IO> {
    type Output = Result<(), h2::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        static LOG: Mutex<LogLimit> = Mutex::new(LogLimit::NEW);
        let this = &mut *self;
        // Let the other ready clients and batches run first, so that they share one write to the
        // socket. A sole client's calls already do.
        let has_sole_client = this.state.clients.count() == 1;
        this.has_yielded =
            !this.has_yielded && !has_sole_client && this.state.carried.load(Relaxed) > 1;
        if this.has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let ended = Pin::new(&mut this.machine).poll(cx);
        let mut received = lock(&this.state.received);
        let (data_bytes, acks) = (received.data_bytes, received.settings_acks);
        let heard = (received.bytes, received.messages);
        let mut faults = std::mem::take(&mut received.faults);
        let go_away = received.go_away.as_ref();
        let go_away = go_away
            .filter(|new| this.go_away.as_ref() != Some(new))
            .cloned();
        drop(received);
        if let Some(go_away) = go_away {
            this.on_go_away(go_away);
        }
        if let Poll::Ready(Err(error)) = &ended {
            tracing::debug!(%error, "an upstream connection ended with an error");
            if error.is_library() && this.is_open {
                faults.push((0, format!("the connection is closed: {error}")));
            }
        }
        if let Some((_, last)) = faults.last()
            && let Some(faults) = lock(&LOG).count(faults.len() as u64, Instant::now(), LOG_EVERY)
        {
            let what = "an upstream violated the HTTP/2 protocol or its limits";
            tracing::warn!(upstream = %this.upstream, faults, %last, "{what}");
        }
        if ended.is_ready() {
            return ended;
        }
        if this.state.is_busy.load(Relaxed) {
            this.windows.double_connection(&mut this.machine);
        }
        this.windows
            .share_among(this.state.carried.load(Relaxed), has_sole_client);
        this.windows.follow(cx, &mut this.machine, data_bytes);
        this.state
            .is_crowded
            .store(this.windows.is_crowded(), Relaxed);
        let (windows, machine) = (&mut this.windows, &mut this.machine);
        let ask = || {
            windows
                .send_settings(machine)
                .then(|| windows.settings_sent())
        };
        this.barrier.poll(cx, &this.state.resets, acks, ask);
        while this.is_open && this.looks.poll_tick(cx).is_ready() {
            if !this.look(cx, heard) {
                let _ = this.state.closed_for.set(SILENT);
                let what = "an upstream connection no longer answers PINGs and is closed";
                tracing::warn!(upstream = %this.upstream, "{what}");
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use http::{Request, Response};
    use tokio::{
        io::{DuplexStream, duplex},
        time::{sleep, timeout},
    };

    use super::{super::connection::Connection, *};
    use crate::http2::{
        Inbox,
        hop::Hop,
        long_path::{ROUND_TRIP, long_path},
    };

    const REPLY: usize = 3 << 20;

    /// Returns a connection to a server that answers each call with [`REPLY`] bytes.
    async fn connection(path: (DuplexStream, DuplexStream)) -> Connection {
        answering(path, REPLY).await
    }

    /// Returns a connection to a server that answers each call with `bytes` bytes.
    async fn answering((near, far): (DuplexStream, DuplexStream), bytes: usize) -> Connection {
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            let reply = Bytes::from(vec![7; bytes]);
            while let Some(Ok((_, mut respond))) = server.accept().await {
                let mut body = respond.send_response(Response::new(()), false).unwrap();
                body.send_data(reply.clone(), true).unwrap();
            }
        });
        let connection = Connection::open(Box::new(near), "stub".into(), None, || {});
        connection.await.unwrap()
    }

    async fn call(connection: &Connection) -> Inbox {
        let (mut calls, _) = connection.take(&Arc::default()).unwrap();
        let (answer, _) = calls.send_request(Request::default(), true).unwrap();
        Inbox::new(answer.await.unwrap().into_body())
    }

    /// Makes a call, and returns how long the whole reply takes to arrive.
    async fn download(connection: &Connection) -> Duration {
        let began = Instant::now();
        assert_eq!(read_whole(call(connection).await).await, REPLY);
        began.elapsed()
    }

    /// Reads a reply to its end, and returns its size.
    async fn read_whole(mut inbox: Inbox) -> usize {
        let mut bytes = 0;
        let mut next = |cx: &mut Context<'_>| {
            inbox.fill(cx);
            inbox.pop()
        };
        while let Some(frame) = poll_fn(&mut next).await {
            bytes += frame.unwrap().into_data().unwrap().len();
        }
        bytes
    }

    /// Makes a call whose reply is never read. Returns its inbox, and how many bytes have arrived
    /// after two seconds.
    async fn stalled(connection: &Connection) -> (Inbox, usize) {
        let (mut inbox, unread) = (call(connection).await, &connection.state.unread);
        let before = unread.bytes();
        sleep(Duration::from_secs(1)).await;
        poll_fn(|cx| Poll::Ready(inbox.park(cx, unread))).await;
        sleep(Duration::from_secs(1)).await;
        (inbox, unread.bytes() - before)
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_warm_long_path_a_large_reply_takes_one_round_trip_until_readers_stall() {
        let connection = connection(long_path()).await;
        assert!(download(&connection).await > 2 * ROUND_TRIP);
        download(&connection).await;
        assert!(download(&connection).await < 2 * ROUND_TRIP);
        let mut readers = Vec::new();
        for _ in 0..30 {
            readers.push(stalled(&connection).await);
        }
        let all: usize = readers.iter().map(|(_, bytes)| bytes).sum();
        assert!(all < 28 << 20 && readers[29].1 <= 256 << 10, "{all}");
        drop(readers);
        download(&connection).await;
        assert!(download(&connection).await < 2 * ROUND_TRIP);
    }

    #[tokio::test(start_paused = true)]
    async fn small_calls_on_a_long_path_cause_no_settings() {
        let connection = answering(long_path(), 10).await;
        for _ in 0..60 {
            let _unread = call(&connection).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(lock(&connection.state.received).settings_acks, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_larger_window_may_be_used_before_it_is_acknowledged() {
        for ack_delay in [ROUND_TRIP / 10, 10 * ROUND_TRIP] {
            let (hop, path) = Hop::on(long_path(), ack_delay);
            let connection = connection(path).await;
            for _ in 0..3 {
                download(&connection).await;
            }
            sleep(ack_delay + ROUND_TRIP).await;
            let acks = lock(&connection.state.received).settings_acks;
            assert!(acks > 1, "the window has grown");
            assert_eq!(acks, hop.settings.load(Relaxed) as u64);
            assert!(download(&connection).await < 2 * ROUND_TRIP);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pings_stop_once_the_window_no_longer_grows() {
        for (path, bytes) in [
            (long_path(), 100 << 10),
            (long_path(), 1 << 20),
            (duplex(1 << 20), 1 << 20),
        ] {
            let (hop, path) = Hop::on(path, Duration::ZERO);
            let connection = answering(path, bytes).await;
            let pings_after_downloads = async || {
                for _ in 0..20 {
                    read_whole(call(&connection).await).await;
                    sleep(ROUND_TRIP).await;
                }
                hop.pings.load(Relaxed)
            };
            let pings = pings_after_downloads().await;
            assert!((1..=4).contains(&pings), "{pings} for {bytes} bytes");
            assert_eq!(pings_after_downloads().await, pings, "{bytes} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_grows_again_when_replies_need_it() {
        let connection = answering(long_path(), 100 << 10).await;
        for _ in 0..20 {
            read_whole(call(&connection).await).await;
            sleep(Duration::from_secs(1)).await;
        }
        let acks = || lock(&connection.state.received).settings_acks;
        assert_eq!(acks(), 1);
        let burst = (0..10).map(async |_| read_whole(call(&connection).await).await);
        futures_util::future::join_all(burst).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(acks(), 2);
    }

    /// Keeps a call open and silent for ten minutes, and then cuts the path. `pinging` sends a
    /// keepalive PING every 20 s. The call's client is `pinned`, if there is one. Returns the
    /// number of probes in the silence, and whether the connection is closed a minute after the
    /// cut.
    async fn after_silence(pinned: Option<&Connected>, pinging: &Connected) -> (usize, bool) {
        let (hop, path) = Hop::on(duplex(1 << 20), Duration::ZERO);
        let connection = answering(path, 0).await;
        let (_, mut carried) = connection.take(&Arc::default()).unwrap();
        if let Some(client) = pinned {
            client.pin_to(&connection.state.clients);
            carried.count_as_pinned();
        }
        let ping = async |times| {
            for _ in 0..times {
                sleep(Duration::from_secs(20)).await;
                pinging.on_keepalive();
            }
        };
        ping(30).await;
        let probes = hop.settings.load(Relaxed) - 1 + hop.pings.load(Relaxed);
        assert!(!connection.is_closed());
        hop.is_dead.store(true, Relaxed);
        ping(3).await;
        (probes, connection.is_closed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_keepalives_of_its_own_clients_keep_a_connection_probed() {
        let (plain, pinging) = (Connected::new(), Connected::new());
        assert_eq!(after_silence(Some(&plain), &pinging).await, (3, false));
        for pinned in [Some(&pinging), None] {
            let (probes, is_closed) = after_silence(pinned, &pinging).await;
            assert!((30..=33).contains(&probes) && is_closed, "{probes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hundreds_of_unread_replies_stall_no_other() {
        let connection = connection(duplex(1 << 20)).await;
        for _ in 0..3_000 {
            let (mut calls, carried) = connection.take(&Arc::default()).unwrap();
            let (answer, _) = calls.send_request(Request::default(), true).unwrap();
            let unread = connection.state.unread.clone();
            tokio::spawn(async move {
                let (_carried, mut inbox) =
                    (carried, Inbox::new(answer.await.unwrap().into_body()));
                poll_fn(|cx| {
                    inbox.park(cx, &unread);
                    Poll::<()>::Pending
                })
                .await;
            });
            sleep(Duration::from_millis(1)).await;
        }
        let download = timeout(Duration::from_secs(60), download(&connection));
        download.await.expect("it gets its whole reply");
    }

    #[tokio::test(start_paused = true)]
    async fn unread_replies_shrink_windows_only_where_clients_share_a_connection() {
        for (count, shrinks) in [(1, false), (2, true)] {
            let connection = connection(duplex(1 << 20)).await;
            let clients = Vec::from_iter((0..count).map(|_| Connected::new()));
            for client in &clients {
                client.pin_to(&connection.state.clients);
            }
            let _quiet = Vec::from_iter((0..1_000).map(|_| connection.take(&Arc::default())));
            let mut readers = Vec::new();
            while !connection.state.is_crowded.load(Relaxed) {
                assert!(readers.len() < 1_000, "it never gets crowded");
                readers.push(stalled(&connection).await);
            }
            assert_eq!(stalled(&connection).await.1 < readers[0].1 / 2, shrinks);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_short_path_windows_stay_small() {
        let connection = connection(duplex(1 << 20)).await;
        for _ in 0..5 {
            download(&connection).await;
        }
        assert!(stalled(&connection).await.1 <= 256 << 10);
    }
}
