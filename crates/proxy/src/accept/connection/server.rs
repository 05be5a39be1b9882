//! The [`Server`], which accepts a listener's connections, performs their TLS handshakes, serves
//! each in a task of its own, and drains them at shutdown.
//!
//! A client that connected before a drain began is still served. The exception is an *inherited*
//! socket, which stays open for the next process: clients that have not been accepted yet are left
//! to that process. If such a drain takes long, this process accepts them again meanwhile, and
//! drains them in a further *round*.

use std::{fmt, future::Future, io, pin::pin, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::BytesMut;
use ferry_base::{
    telemetry::{Refusal, Refusals},
    transport::{
        ACCEPT_PAUSE, BACKLOG, ClientCertificate, GracefulClose, ListenAddress, Listener,
        ReadAhead, ServerConfigs, ServerTls, Stream,
    },
};
use ferry_policy::Guards;
use futures_util::{FutureExt, future::FusedFuture};
use http::{Request, Response};
use rustls::server::Acceptor;
use tokio::{
    io::AsyncReadExt,
    sync::watch,
    task::{JoinSet, coop::unconstrained},
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::{super::connection, http1::SpeaksHttp1};
use crate::{
    accept::request::{IncomingBody, response::ResponseBody},
    clients::{ClientConnection, Clients, handshake_grace_ends, listener_closes},
};

/// Size of the buffer for the first read of a TLS connection. It holds most or all of a
/// ClientHello.
const HELLO: usize = 1 << 10;

/// How long a round of a drain leaves the new clients of an inherited socket waiting, before it
/// accepts them again.
const DRAIN_ACCEPT_PAUSE: Duration = Duration::from_millis(700);

/// A round that begins later than this after the start of the drain accepts no new clients, so that
/// the calls of those already accepted have time to finish.
const LAST_SERVING_ROUND: Duration = Duration::from_secs(10);

/// The state that remains when a listener has stopped accepting.
struct Stopped {
    connections: JoinSet<()>,
    /// Starts a new server on the same socket. `None` unless the socket is inherited.
    reopen: Option<Box<dyn FnOnce() -> Server + Send>>,
}

impl Stopped {
    async fn ended(&mut self) {
        while self.connections.join_next().await.is_some() {}
    }
}

impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connections.fmt(f)
    }
}

/// A server that accepts connections on one listener until it is drained.
#[derive(Debug)]
pub struct Server {
    address: ListenAddress,
    tls: Option<ServerTls>,
    draining: watch::Sender<bool>,
    accepting: tokio::task::JoinHandle<Stopped>,
}

impl Server {
    /// Starts a server that answers every call on `listener` with `answer`, over TLS if `tls` is
    /// given.
    ///
    /// The future that `answer` returns is polled in the connection's task. It may parse, enqueue
    /// and await, but must leave longer work to other tasks. Each connection keeps the `guards`
    /// that were in force when it was accepted. Everything that the guards refuse is counted in
    /// `refusals`.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn on<F, Fut>(
        listener: Listener,
        tls: Option<ServerTls>,
        guards: Arc<ArcSwap<Guards>>,
        refusals: Arc<Refusals>,
        answer: F,
    ) -> Self
    where
        F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
    {
        Self::with_http1(listener, tls, guards, refusals, answer, Arc::new(|| false))
    }

    /// Starts a server like [`on`](Self::on), which also serves HTTP/1. `answer` gets the requests
    /// of each HTTP/1 connection that begins while `speaks_http1` returns true.
    pub fn with_http1<F, Fut>(
        listener: Listener,
        tls: Option<ServerTls>,
        guards: Arc<ArcSwap<Guards>>,
        refusals: Arc<Refusals>,
        answer: F,
        speaks_http1: SpeaksHttp1,
    ) -> Self
    where
        F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
    {
        let address = listener.address().clone();
        let (draining, drain) = watch::channel(false);
        let accepting = accept(
            listener,
            speaks_http1,
            tls.clone(),
            guards,
            refusals,
            drain,
            answer,
        );
        Self {
            address,
            tls,
            draining,
            accepting: tokio::spawn(accepting),
        }
    }

    /// Returns the listener's TLS configuration, if it has one. The configuration can be replaced
    /// while the server runs.
    #[must_use]
    pub fn tls(&self) -> Option<&ServerTls> {
        self.tls.as_ref()
    }

    /// Returns the address on which the server listens. If port 0 was requested, it has the port
    /// that the system chose.
    #[must_use]
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// Shuts the server down gracefully: stops accepting, sends GOAWAY on all connections, and
    /// waits for the accepted calls to be answered. Closes the connections that are still open
    /// after `patience`, and returns their number.
    pub async fn drain(self, patience: Duration) -> usize {
        self.drain_until(tokio::time::sleep(patience)).await
    }

    /// Shuts the server down like [`drain`](Self::drain), but closes the remaining connections when
    /// `over` completes.
    pub async fn drain_until(self, over: impl Future<Output = ()>) -> usize {
        let (begun, mut closed) = (Instant::now(), 0);
        let (mut over, mut serving) = (pin!(over.fuse()), Some(self));
        // Each round drains the clients that were accepted during the previous round.
        while let Some(server) = serving.take()
            && let Some(mut stopped) = server.stop().await
        {
            let is_over = over.is_terminated();
            stopped
                .reopen
                .take_if(|_| begun.elapsed() > LAST_SERVING_ROUND);
            let all_ended = async {
                if timeout(DRAIN_ACCEPT_PAUSE, stopped.ended()).await.is_err() && !is_over {
                    serving = stopped.reopen.take().map(|reopen| reopen());
                    stopped.ended().await;
                }
            };
            tokio::select! {
                biased;
                () = all_ended => {}
                () = &mut over => {}
            }
            closed += stopped.connections.len();
        }
        closed
    }

    async fn stop(self) -> Option<Stopped> {
        // An error means that no receiver is left, so there is nothing to drain.
        let _ = self.draining.send(true);
        self.accepting.await.ok()
    }
}

async fn accept<F, Fut>(
    listener: Listener,
    speaks_http1: SpeaksHttp1,
    tls: Option<ServerTls>,
    guards: Arc<ArcSwap<Guards>>,
    refusals: Arc<Refusals>,
    stop: watch::Receiver<bool>,
    answer: F,
) -> Stopped
where
    F: Fn(Request<IncomingBody>) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Response<ResponseBody>> + Send + 'static,
{
    // A client reconnects as soon as it gets GOAWAY. On an inherited socket, connections therefore
    // start draining only after accepting has stopped. Otherwise this process would accept the new
    // connection, and drain that too.
    let (stopped, after_accepting) = watch::channel(false);
    let drain = if listener.is_inherited() {
        after_accepting
    } else {
        stop.clone()
    };
    let clients = Clients::new(Arc::clone(&refusals), drain.clone());
    clients.set_inherited(listener.is_inherited());
    let mut pulse = interval(Duration::from_secs(1));
    pulse.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut connections = JoinSet::new();
    let admit = |(socket, peer): (Box<dyn Stream>, String), connections: &mut JoinSet<()>| {
        let guards = guards.load_full();
        // Close an excess connection at once, so that its client does not wait for an answer that
        // will never be sent.
        if !clients.has_room(connections.len(), &guards) {
            return clients.refuse(Refusal::Connections, &peer);
        }
        let socket = GracefulClose::new(socket, guards.frame_timeout);
        let client = clients.admit(peer, guards);
        let mut tls = tls.as_ref().map(ServerTls::config);
        if let Some(config) = tls.as_mut().filter(|_| speaks_http1()) {
            Arc::make_mut(config).add_protocol(b"http/1.1");
        }
        let (mut drain, answer, http1) = (drain.clone(), answer.clone(), Arc::clone(&speaks_http1));
        connections.spawn(async move {
            let secured = secured(Box::new(socket), tls, &client, &mut drain).await;
            let Some((socket, certificate)) = secured else {
                return;
            };
            connection::serve_on(&http1, socket, certificate, client, drain, answer).await;
        });
    };
    let mut closes = pin!(listener_closes(stop, listener.is_inherited()));
    loop {
        tokio::select! {
            biased;
            () = &mut closes => break,
            _ = pulse.tick() => clients.beat(),
            // Reap the tasks of connections that have ended.
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok(newcomer) => admit(newcomer, &mut connections),
                Err(error) => {
                    clients.record_accept_error(listener.address(), &error);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    if listener.is_inherited() {
        stopped.send_replace(true);
        let reopen =
            move || Server::with_http1(listener, tls, guards, refusals, answer, speaks_http1);
        return Stopped {
            connections,
            reopen: Some(Box::new(reopen)),
        };
    }
    // Accept the connections that are already in the backlog. The bound keeps new arrivals from
    // prolonging this forever.
    for _ in 0..BACKLOG {
        // Unconstrained, since tokio's cooperative budget would run out before the backlog is
        // empty.
        match unconstrained(listener.accept()).now_or_never() {
            Some(Ok(newcomer)) => admit(newcomer, &mut connections),
            Some(Err(_left)) => {}
            None => break,
        }
    }
    Stopped {
        connections,
        reopen: None,
    }
}

/// Waits out any cooldown of the client's host, and performs the TLS handshake if `tls` is given.
/// Returns the socket to serve, and the client's certificate.
///
/// Returns `None` if the handshake fails, times out, or outlasts a drain's grace period.
async fn secured(
    socket: Box<dyn Stream>,
    tls: Option<Arc<ServerConfigs>>,
    client: &ClientConnection,
    drain: &mut watch::Receiver<bool>,
) -> Option<(Box<dyn Stream>, Option<ClientCertificate>)> {
    client.cool_down().await;
    let Some(tls) = tls else {
        return Some((socket, None));
    };
    let within = client.guards().handshake_timeout;
    let shaken = tokio::select! {
        biased; // serve a client whose handshake has already finished
        shaken = timeout(within, handshake(socket, tls)) => shaken,
        () = handshake_grace_ends(drain) => return None,
    };
    match shaken {
        Ok(Ok(Some(socket))) => {
            let certificates = socket.get_ref().1.peer_certificates();
            let peer = certificates.and_then(|chain| chain.first());
            let peer = peer.map(ClientCertificate::of);
            Some((Box::new(socket), peer))
        }
        Ok(Ok(None)) => None,
        Ok(Err(error)) => {
            client.refuse_for(Refusal::Tls, &error);
            None
        }
        Err(_) => {
            client.refuse(Refusal::Handshake);
            None
        }
    }
}

/// Performs the TLS handshake. Returns `None` if the client disconnects without sending anything,
/// so that a TCP health probe does not count as a failed handshake.
async fn handshake(
    mut socket: Box<dyn Stream>,
    tls: Arc<ServerConfigs>,
) -> io::Result<Option<TlsStream<ReadAhead<Box<dyn Stream>>>>> {
    let mut hello = BytesMut::with_capacity(HELLO);
    if !matches!(socket.read_buf(&mut hello).await, Ok(1..)) {
        return Ok(None);
    }
    let socket = ReadAhead::with_prefix(hello[..].into(), socket);
    let accepting = async {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let config = tls.for_groups(begun.client_hello().named_groups().unwrap_or_default());
        begun.into_stream(config).await
    };
    // Boxed, because the task of every connection has room for this future.
    let accepted = Box::pin(accepting).await;
    if accepted.is_err() && hello[0].is_ascii_uppercase() {
        return Err(io::Error::other(
            "a plaintext client called a TLS port; turn TLS on in the client",
        ));
    }
    accepted.map(Some)
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, task::Poll};

    use ferry_layers::internal::now;
    use futures_util::{future::join_all, poll};
    use tokio::{
        io::{AsyncWriteExt, duplex},
        net::TcpStream,
    };

    use super::*;

    /// More clients than fit the default backlog of a listener.
    const CLIENTS: usize = 300;
    const PATIENCE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn who_was_cut_waits_when_it_comes_back_and_other_machines_do_not() {
        let clients = Clients::of_a_test();
        let (_drain, drains) = watch::channel(false);
        // Returns how long a client at `peer` waits to be served. The client sends the preface and
        // `says`, and then closes its side.
        let waits = async |peer: &str, says: &[u8]| {
            let (mut own, socket) = duplex(1 << 20);
            let opening = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
            let said = own.write_all(&[opening, says].concat()).await;
            said.expect("there is room");
            own.shutdown().await.expect("it is open");
            let (client, came) = (clients.admit(peer.into(), Arc::default()), now());
            let served = secured(Box::new(socket), None, &client, &mut drains.clone()).await;
            let waited = now() - came;
            let (socket, _) = served.expect("there is no TLS");
            let answer = async |_| std::future::pending::<Response<ResponseBody>>().await;
            connection::serve(socket, None, client, drains.clone(), answer).await;
            waited
        };
        // Two floods: a call (GET / over http) followed by empty DATA frames, and frames of an
        // unknown type.
        let call = [0, 0, 3, 1, 4, 0, 0, 0, 1, 0x82, 0x84, 0x86];
        let empty = [&call[..], &[0, 0, 0, 0, 0, 0, 0, 0, 1].repeat(200)].concat();
        let unknown = [0, 0, 0, 0xfa, 0, 0, 0, 0, 0].repeat(50_000);
        for flood in [empty, unknown] {
            assert_eq!(waits("127.0.0.1:1", &flood).await, Duration::ZERO);
            assert_eq!(waits("127.0.0.2:2", b"").await, Duration::ZERO);
            assert!(waits("127.0.0.1:3", b"").await > Duration::ZERO);
            assert_eq!(waits("127.0.0.1:4", b"").await, Duration::ZERO);
        }
    }

    #[tokio::test]
    async fn whoever_connects_to_a_kept_socket_in_a_drain_is_left_to_the_next_process() {
        let socket = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let address = socket.local_addr().expect("it is bound");
        let next = socket.try_clone().expect("it is open");
        let listener = Listener::inherited(socket).expect("it listens");
        let answer = async |_| Response::new(ResponseBody::Nothing);
        let server = Server::on(listener, None, Arc::default(), Arc::default(), answer);
        let mut drain = pin!(server.drain(PATIENCE));
        assert_eq!(poll!(&mut drain), Poll::Pending, "it has been told");
        // The kernel completes the connection. This call blocks the thread, so the server cannot
        // accept it meanwhile.
        let client = std::net::TcpStream::connect_timeout(&address, PATIENCE);
        let client = client.expect("there is room in line").local_addr();
        drain.await;
        let (_, peer) = next.accept().expect("it still stands in line");
        assert_eq!(Some(peer), client.ok());
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn whoever_had_connected_when_a_drain_begins_is_served() {
        let answer = async |_| Response::new(ResponseBody::Nothing);
        let any = ListenAddress::Tcp(([127, 0, 0, 1], 0).into());
        let listener = Listener::bind(&any).await;
        let listener = listener.expect("loopback has free ports");
        let server = Server::on(listener, None, Arc::default(), Arc::default(), answer);
        let ListenAddress::Tcp(address) = *server.address() else {
            panic!("it listens on TCP");
        };
        // The kernel completes the connections. These calls block the thread, so the server cannot
        // accept them meanwhile.
        let connect = |_| std::net::TcpStream::connect_timeout(&address, PATIENCE);
        let sockets: Result<Vec<_>, _> = (0..CLIENTS).map(connect).collect();
        let sockets = sockets.expect("there is room in line");
        let calls = sockets.into_iter().map(async |socket| {
            socket.set_nonblocking(true).expect("it is a socket");
            let socket = TcpStream::from_std(socket).expect("in a runtime");
            let (mut calls, connection) = h2::client::handshake(socket).await?;
            tokio::spawn(connection);
            let (answer, _) = calls.send_request(Request::default(), true)?;
            answer.await
        });
        let (answers, closed) = tokio::join!(join_all(calls), server.drain(PATIENCE));
        let answers: Result<Vec<_>, _> = answers.into_iter().collect();
        assert_eq!(
            (answers.map(|answers| answers.len()).ok(), closed),
            (Some(CLIENTS), 0)
        );
    }
}
