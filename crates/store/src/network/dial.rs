//! Opens connections to other nodes for `Peers`, over TLS if the cluster is configured for it, and
//! otherwise over plain TCP.
//!
//! On Linux, each socket limits its unsent bytes with `TCP_NOTSENT_LOWAT`. Otherwise an HTTP/2
//! keep-alive ping could queue in the kernel behind megabytes of a snapshot or of appends. On a
//! slow link, the ping would time out and close the connection, and the transfer would restart
//! forever. With the limit, the backlog stays in the HTTP/2 layer, which sends pings first.

use std::{
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ferry_base::transport::{ClientFiles, ReloadingTls, Stream};
use http::Uri;
use hyper_util::{
    client::legacy::connect::{HttpConnector, dns::Name},
    rt::TokioIo,
};
use rustls::{ClientConfig, pki_types::ServerName};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::{
    net::{TcpStream, lookup_host},
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service, ServiceExt as _};

/// The most unsent bytes that the kernel accepts for a socket. At 10 Mbit/s they take a tenth of a
/// second to send. On a fast link, the socket becomes writable again long before they run out.
#[cfg(target_os = "linux")]
const UNSENT: u32 = 128 << 10;
/// How long an uncollected DNS lookup stays usable after a connection attempt last asked for it.
const KEPT: Duration = Duration::from_secs(60);

/// Connects to the addresses of other nodes.
#[derive(Clone)]
pub(super) struct Dial {
    tcp: HttpConnector<Lookup>,
    tls: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
    connect_timeout: Duration,
}

impl Dial {
    /// Creates a dialer whose connections have the local address `from`, or one that the OS chooses
    /// if that is `None`. `connect_timeout` applies separately to the TCP connect and to the TLS
    /// handshake.
    pub(super) fn new(
        from: Option<IpAddr>,
        tls: Option<Arc<ReloadingTls<ClientFiles, ClientConfig>>>,
        connect_timeout: Duration,
    ) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Lookup::default());
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(connect_timeout));
        // For a peer in the other address family, let the OS choose the local address.
        match from {
            Some(IpAddr::V4(from)) => tcp.set_local_addresses(from, Ipv6Addr::UNSPECIFIED),
            Some(IpAddr::V6(from)) => tcp.set_local_addresses(Ipv4Addr::UNSPECIFIED, from),
            None => {}
        }
        Self {
            tcp,
            tls,
            connect_timeout,
        }
    }

    async fn connect(&self, to: Uri) -> Result<TcpStream, BoxError> {
        let socket = self.tcp.clone().oneshot(to).await?.into_inner();
        #[cfg(target_os = "linux")]
        SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT)?;
        Ok(socket)
    }

    /// Returns whether the port at `to` refuses a connection, or closes it without sending
    /// anything, as a proxy in front of a closed port does. Stays pending if the server waits for
    /// the client to send first, so the caller needs a timeout.
    pub(super) async fn is_closed(&self, to: Uri) -> bool {
        match self.connect(to).await {
            Ok(socket) => !matches!(socket.peek(&mut [0]).await, Ok(1..)),
            Err(error) => std::iter::successors(error.source(), |cause| cause.source())
                .filter_map(|cause| cause.downcast_ref::<io::Error>())
                .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused),
        }
    }

    /// Connects to the node whose address is in the URL `to`, and performs the TLS handshake if TLS
    /// is configured.
    pub(super) async fn dial(self, to: Uri) -> Result<TokioIo<Box<dyn Stream>>, BoxError> {
        let Some(tls) = &self.tls else {
            let socket: Box<dyn Stream> = Box::new(self.connect(to).await?);
            return Ok(TokioIo::new(socket));
        };
        let host = to.host().unwrap_or("");
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned())?;
        let socket = self.connect(to).await?;
        let shaken = TlsConnector::from(tls.config()).connect(name, socket);
        let shaken = timeout(self.connect_timeout, shaken).await;
        let socket = shaken.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let socket: Box<dyn Stream> = Box::new(socket);
        Ok(TokioIo::new(socket))
    }
}

/// The result of a DNS lookup.
type Found = io::Result<Vec<SocketAddr>>;

/// A lookup's task, and the time at which a connection attempt last asked for its result.
type Asked = (JoinHandle<Found>, Instant);

/// A DNS resolver whose lookup keeps running after the connection attempt times out, so that a
/// later attempt can use the result. If the first of two name servers is down, every lookup takes
/// five seconds, which is longer than one attempt.
#[derive(Clone, Default)]
struct Lookup(Arc<Mutex<Option<Asked>>>);

async fn look_up(name: Name) -> Found {
    Ok(lookup_host((name.as_str(), 0)).await?.collect())
}

impl Service<Name> for Lookup {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let kept = Arc::clone(&self.0);
        Box::pin(async move {
            let mut under_way = kept.lock().await;
            // Discard a stale result. The peer may have moved since, and another node may have its
            // old address.
            under_way.take_if(|(_, asked)| asked.elapsed() > KEPT);
            let begin = || (tokio::spawn(look_up(name)), Instant::now());
            let (lookup, asked) = under_way.get_or_insert_with(begin);
            *asked = Instant::now();
            let found = lookup.await;
            *under_way = None;
            Ok(found??.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_to_a_node_takes_little_that_it_cannot_send() {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = node.local_addr().unwrap();
        let dial = Dial::new(Some(address.ip()), None, Duration::from_secs(20));
        let to = format!("http://{address}").parse().unwrap();
        let socket = dial.connect(to).await.unwrap();
        let unsent = SockRef::from(&socket).tcp_notsent_lowat().unwrap();
        assert_eq!(unsent, UNSENT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_peers_name_is_found_although_looking_it_up_outlasts_an_attempt_to_connect() {
        let peer = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut lookup = Lookup::default();
        let slow = async move {
            sleep(Duration::from_secs(5)).await;
            Ok(vec![peer])
        };
        *lookup.0.lock().await = Some((tokio::spawn(slow), Instant::now()));
        let name: Name = "peer.example".parse().unwrap();
        for _ in 0..3 {
            let attempt = timeout(Duration::from_millis(1_500), lookup.call(name.clone()));
            assert!(attempt.await.is_err(), "it takes longer");
        }
        let attempt = timeout(Duration::from_millis(1_500), lookup.call(name));
        let found = attempt.await.expect("it is the same lookup").unwrap();
        assert_eq!(found.as_slice(), [peer]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_took_in_time_is_looked_up_anew() {
        let [old, new] = [9, 1].map(|n| SocketAddr::from(([127, 0, 0, n], 0)));
        let mut lookup = Lookup::default();
        let answered = tokio::spawn(async move { Ok(vec![old]) });
        *lookup.0.lock().await = Some((answered, Instant::now()));
        sleep(2 * KEPT).await;
        let name: Name = "127.0.0.1".parse().unwrap();
        assert_eq!(lookup.call(name).await.unwrap().as_slice(), [new]);
    }
}
